; All that the proof knows about the sizes of finite sets, besides that of the empty set. These facts are themselves proved, with regions.smt2.

(define-fun size-bounds ((a Members) (b Members)) Bool
  (<= 0 (common a b) (size a)))

(define-fun pigeonhole ((a Members) (b Members) (c Members)) Bool
  (=> (> (+ (common a b) (common a c)) (size a))
      (exists ((m Member)) (and (has b m) (has c m)))))

(define-fun overlap ((a Members) (b Members) (c Members)) Bool
  (<= (+ (common a b) (common a c)) (+ (size a) (common b c))))
