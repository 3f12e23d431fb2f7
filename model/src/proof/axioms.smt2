; Assumes the facts of counting.smt2 for all sets. The patterns only limit the solver's search.

(assert (forall ((a Members) (b Members)) (! (size-bounds a b) :pattern ((common a b)))))
(assert (forall ((a Members) (b Members) (c Members)) (! (pigeonhole a b c) :pattern ((common a b) (common a c)))))
(assert (forall ((a Members) (b Members) (c Members)) (! (overlap a b c) :pattern ((common a b) (common a c)))))
