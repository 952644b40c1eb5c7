// Package queues manages work queues, which are JetStream consumers shared by a room's writers. nats-server delivers the
// jobs, and package gateway decides who may take them. This package stores a dead letter (a record of the job) when a job
// fails permanently, reports jobs deleted by retention, and exports the backlog. It also removes finished jobs from job
// rooms (cleanup.go) and implements the API's queue operations (control.go, retries.go).
//
// To avoid duplicates, a dead letter is first looked up by its topic, which identifies the queue and job. Its message ID
// prevents two nodes from storing it simultaneously. To avoid losses, it is stored before the consumer forgets the job:
//
//   - A worker's +TERM is forwarded after the dead letter is stored. If the node dies in between, the job is redelivered.
//   - At the delivery limit the server sends an advisory, which every node remembers. It also keeps the job in the
//     consumer's replicated count of redelivered messages until somebody acknowledges it, which the primary node does
//     after storing the dead letter. So an advisory that no node has received leaves a count above zero in an idle
//     queue, and search.go finds its job.
//
// There is one exception, because the search can only identify a job by making the consumer forget it. If all nodes miss the
// advisory, and the primary then dies between finding the job and storing its dead letter, that dead letter is lost.
//
// skips.go handles messages that a room's queues and durable consumers may have skipped because of a corrupt replica.
package queues
