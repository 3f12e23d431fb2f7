; Any three finite sets, given by the sizes of the seven regions of their Venn diagram. A region stands for its members.

(define-sort Member () (_ BitVec 3))
(define-sort Members () (_ BitVec 3))
(declare-fun region-size (Member) Int)
(assert (forall ((m Member)) (>= (region-size m) 0)))
(define-fun has ((s Members) (m Member)) Bool (and (distinct (bvand s m) #b000) (> (region-size m) 0)))
(define-fun part ((a Members) (b Members) (m Member)) Int (ite (and (has a m) (has b m)) (region-size m) 0))
(define-fun common ((a Members) (b Members)) Int
  (+ (part a b #b001) (part a b #b010) (part a b #b011) (part a b #b100) (part a b #b101) (part a b #b110) (part a b #b111)))
(define-fun size ((s Members)) Int (common s s))
(define-fun A () Members #b001)
(define-fun B () Members #b010)
(define-fun C () Members #b100)
