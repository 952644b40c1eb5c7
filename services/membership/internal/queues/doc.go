// Package queues looks after work queues: the JetStream consumers that the writers of a room share. The servers deliver
// and redeliver jobs, and the gateway decides who may take them. This package stores a dead letter for each job that
// fails permanently, reports jobs that retention has removed, and exports the backlog. It removes the finished jobs of
// job rooms (cleanup.go), and does what owners ask of the API (control.go, retries.go).
//
// A dead letter is stored once, because its topic names the queue and the job: it is looked up first, and its message id
// keeps two nodes from storing it at the same time. It is not lost, because the consumer forgets the job only afterwards:
//
//   - A worker's +TERM is forwarded after the dead letter is stored. If the node dies in between, the job is redelivered.
//   - At the delivery limit the server sends an advisory, which every node remembers. It also keeps the job in the
//     consumer's replicated count of redelivered messages until somebody acknowledges it, which the primary node does
//     after storing the dead letter. So an advisory that no node has received leaves a count above zero in an idle
//     queue, and search.go finds its job.
//
// One case remains: the search can identify a job only by making the consumer forget it. If an advisory was missed by all
// nodes, and the primary then dies between finding the job and storing its dead letter, the job gets no dead letter.
//
// skips.go makes up for what the queues and durable consumers of a room may have skipped in a damaged replica.
package queues
