; The types of the model, for any number of members and WAL records.

; This only keeps the solver from deriving facts that the proof does not need.
(set-option :smt.array.extensional false)

(declare-sort Member 0)
(declare-sort Members 0)
(declare-const default-Member Member)
(declare-const default-Members Members)
(declare-fun has (Members Member) Bool)
(declare-fun without (Members Member) Members)
(declare-fun size (Members) Int)
(declare-fun common (Members Members) Int)
(declare-fun only (Member) Members)
(assert (= (size default-Members) 0))
(assert (forall ((m Member) (n Member)) (= (has (only m) n) (= m n))))
(assert (forall ((s Members) (m Member) (n Member)) (= (has (without s m) n) (and (has s n) (not (= m n))))))

(declare-sort Record 0)
(declare-sort Wal 0)
(declare-const default-Wal Wal)
(declare-fun epoch-of (Record) Int)
(declare-fun has-record (Wal Record) Bool)
(declare-fun merge (Wal Wal) Wal)
(assert (forall ((r Record)) (> (epoch-of r) 0)))
(assert (forall ((r Record)) (not (has-record default-Wal r))))
(assert (forall ((a Wal) (b Wal) (r Record)) (= (has-record (merge a b) r) (or (has-record a r) (has-record b r)))))
(define-fun includes ((a Wal) (b Wal)) Bool
  (forall ((r Record)) (=> (has-record b r) (has-record a r))))
(define-fun includes_through ((a Wal) (b Wal) (e Int)) Bool
  (forall ((r Record)) (=> (has-record b r) (<= (epoch-of r) e) (has-record a r))))
(define-fun ends_by ((a Wal) (e Int)) Bool
  (forall ((r Record)) (=> (has-record a r) (<= (epoch-of r) e))))
