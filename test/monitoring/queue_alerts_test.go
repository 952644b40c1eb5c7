package monitoring

import (
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/team"
)

// queueWithOldJob makes a room with a job of an hour ago, which only a restore can store, and a queue without workers.
func queueWithOldJob(t *testing.T, m *monitored, _ *prometheus) func() {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, extent := t.Context(), stream.Extent{Messages: 1, FirstSeq: 1, LastSeq: 1}
	restore, err := history.BeginRestore(ctx, team.ConnectRoomsAccount(t, m.Cluster), "backlog", bus.Retention{Jobs: true}, extent, m.View.Level())
	check(err)
	check(restore.Write(ctx, stream.Record{
		Key: protocol.StoreSubject("backlog", m.Admin.Key(), "jobs"), Revision: 1, At: time.Now().Add(-time.Hour), Value: []byte("old"),
	}))
	check(restore.Finish(ctx))
	m.AddRoom("backlog", m.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{Jobs: true}})
	queue, err := m.OpenRoom(t, m.Admin, "backlog").CreateQueue(ctx, sdk.QueueConfig{Name: "jobs"})
	check(err)
	return func() {
		job, err := queue.Next(ctx)
		check(err)
		check(job.Ack(ctx))
	}
}

// queueOverflows publishes more jobs than their ordinary room keeps, to a queue from an earlier release.
func queueOverflows(t *testing.T, m *monitored, _ *prometheus) func() {
	m.MustAdminRequest(t, "POST", "/v1/rooms", dict{"room": "overflow", "durable": true, "retention": bus.Retention{MaxMessages: 2}.WithDefaults()})
	room := m.OpenRoom(t, m.Admin, "overflow")
	team.AddUnprotectedQueue(t, m.Cluster, "overflow", sdk.QueueConfig{Name: "jobs"})
	_, err := room.Queue(t.Context(), "jobs")
	for n := 0; n < 20 && err == nil; n++ {
		_, err = room.Publish(t.Context(), "jobs", []byte("x"))
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		m.WriteAdminSeed(m.Admin)
		team.MustSucceed(t, m.CLI("room", "set", "overflow", "--jobs", "--max-age", "0", "--max-messages", "0", "--min-age", "0"))
		team.MustSucceed(t, m.CLI("queue", "purge", "overflow", "jobs", "--yes"))
	}
}

func queueWithDeadLetter(t *testing.T, m *monitored, _ *prometheus) func() {
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	m.AddRoom("failing", m.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{Jobs: true}})
	room := m.OpenRoom(t, m.Admin, "failing")
	queue, err := room.CreateQueue(ctx, sdk.QueueConfig{Name: "jobs"})
	check(queue, err)
	check(room.Publish(ctx, "jobs", []byte("bad")))
	job, err := queue.Next(ctx)
	check(job, err)
	check(job, job.Term(ctx, "no image"))
	return func() {
		check(m.SDK(t, m.Admin).DiscardDeadLetters(ctx, "failing", "jobs", bus.DeadLetterSelection{All: true}))
	}
}
