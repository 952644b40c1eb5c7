package client

import (
	"crypto/ed25519"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// A server that is starting may report an existing queue as missing. That ends a worker only if the cluster's list of names agrees.
// The server is scripted, because a real one does so only for a moment.
func TestMissingQueueNeedsProof(t *testing.T) {
	t.Parallel()
	var inboxes inboxes
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB "):
			inboxes.add(line)
		case strings.Contains(line, ".CONSUMER.INFO."):
			inboxes.answer(say, line, `{"error":{"code":404,"err_code":10014,"description":"consumer not found"}}`)
		case strings.Contains(line, ".CONSUMER.NAMES."):
			inboxes.answer(say, line, `{"total":1,"consumers":["shared-starting"]}`)
		}
		return true
	})
	c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: newIdentity(t)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	room := &Room{conn: c, id: "builds"}
	if err := (&Queue{room: room, name: "starting"}).checkExists(t.Context()); err != nil {
		t.Errorf("a queue that the cluster lists: %v", err)
	}
	if _, err := (&Queue{room: room, name: "deleted"}).consumerInfo(t.Context()); bus.CodeOf(err) != bus.NotFound {
		t.Errorf("a deleted queue: %v", err)
	}
}

// Only the nodes can make a message stand for the job of somebody else.
func TestUnwrapRetry(t *testing.T) {
	ann := bus.UserKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public().(ed25519.PublicKey))
	bob := bus.UserKey{2}
	header := nats.Header{
		protocol.DeadLetterSeqHeader: {"3"}, protocol.DeadLetterTopicHeader: {"mail"}, protocol.DeadLetterSenderHeader: {ann.NKey()}, "Unibus-Tenant": {"7"},
	}
	job, isRetry := unwrapRetry(Message{Sender: bus.SystemKey(), Topic: "unibus.retry.jobs.3", Seq: 9, Header: header}, "jobs")
	if !isRetry || job.Sender != ann || job.Topic != "mail" || job.Seq != 3 || len(job.Header) != 1 {
		t.Errorf("a retry becomes %+v", job)
	}
	for _, m := range []Message{
		{Sender: bob, Topic: "unibus.retry.jobs.3", Header: header},
		{Sender: bus.SystemKey(), Topic: "unibus.dead.other.3", Header: header},
	} {
		if job, isRetry := unwrapRetry(m, "jobs"); isRetry || job.Sender != m.Sender {
			t.Errorf("%s of %s becomes %+v", m.Topic, m.Sender.NKey(), job)
		}
	}
}
