package queues

import (
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
)

// A queue keeps the topic of a running job, which could otherwise not become a dead letter. It can gain topics at any time.
func (w *world) checkTopicChanges(t *testing.T) {
	room := w.addRoom("topics", jobRoom)
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", Topics: []string{"old.a"}, AckWait: time.Hour}))(t)
	publish(t, room, "old.a", "running")
	job := must(queue.Next(timeout(t)))(t)

	replaced := sdk.QueueConfig{Name: "jobs", Topics: []string{"new"}}
	_, err := room.UpdateQueue(timeout(t), replaced)
	wantCode(t, "removing the topic of a running job", err, bus.Invalid, "no dead letter")
	_, err = w.SDK(t, w.Admin).SetQueue(timeout(t), "topics", "jobs", bus.DefaultQueueSettings("new"), false /* fromNow */)
	wantCode(t, "the same as an admin", err, bus.Invalid, "no dead letter")
	_, err = room.CreateQueue(timeout(t), replaced)
	wantCode(t, "creating the queue again", err, bus.Conflict, "other settings")
	must(room.UpdateQueue(timeout(t), sdk.QueueConfig{Name: "jobs", Topics: []string{"old.*", "new"}}))(t)

	w.run(w.owner, 0, "", "queue", "pause", "topics", "jobs")
	check(t, job.Term(timeout(t), "failed"))
	w.run(w.owner, 0, "", "queue", "set", "topics", "jobs", "--topic", "new")
	w.run(w.owner, 0, "old.a", "queue", "dead", "topics", "jobs")
}
