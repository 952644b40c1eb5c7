// Package queues manages work queues, which are JetStream consumers shared by a room's writers. nats-server delivers
// the jobs, and package gateway decides who may take them. This package stores a dead letter (a record of the job) when
// a job fails permanently, reports jobs deleted by retention, and exports each queue's backlog as a metric. It also
// removes finished jobs from job rooms, which keep only unfinished jobs (cleanup.go), and implements the API's queue
// operations (control.go, retries.go).
//
// A dead letter must not be stored twice. Its topic identifies the queue and the job, so a node first looks for an
// existing dead letter with that topic. A message ID prevents two nodes from storing it simultaneously.
//
// A dead letter must not be lost either, so it is stored before the consumer forgets the job. A job can fail
// permanently in two ways:
//
//   - A worker gives up on the job by sending +TERM. The node stores the dead letter, and only then forwards the +TERM
//     to nats-server. If the node dies in between, the job is redelivered.
//   - The job reaches its delivery limit. nats-server then sends an advisory, which every node remembers. One node, the
//     primary, stores the dead letter and then acknowledges the job. Until that acknowledgement, the consumer's
//     replicated state counts the job as redelivered. So if no node received the advisory, an idle queue still has a
//     count above zero, and search.go looks for the job.
//
// A dead letter can be lost in one case. The search can only identify a job by acknowledging it, which makes the
// consumer forget the job. If all nodes miss the advisory, and the primary then dies between finding the job and
// storing its dead letter, that dead letter is lost.
//
// skips.go handles messages that a room's queues and durable consumers may have skipped because of a corrupt replica.
package queues
