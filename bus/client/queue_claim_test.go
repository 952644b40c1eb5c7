package client

import (
	"errors"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// A leader without a quorum shows a job as finished, although it can't confirm the result. A worker that has been out of
// contact for too long to repeat its Term or Nak must not take that for a confirmation. The server is scripted, because a
// real leader stays in that state only for a few seconds.
func TestUnconfirmedResultIsNoSuccess(t *testing.T) {
	t.Parallel()
	var inboxes inboxes
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case line == "PING":
			say("PONG")
		case strings.HasPrefix(line, "SUB "):
			inboxes.add(line)
		case strings.Contains(line, ".CONSUMER.INFO."):
			inboxes.answer(say, line, `{"config":{"ack_wait":30000000000,"max_deliver":5},`+
				`"delivered":{"consumer_seq":1,"stream_seq":1},"ack_floor":{"consumer_seq":1,"stream_seq":1}}`)
		}
		return true
	})
	c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: newIdentity(t)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	// sentLongAgo returns a job whose result was sent a minute ago, without a response.
	sentLongAgo := func(r result) *Job {
		queue := &Queue{room: &Room{conn: c, id: "builds"}, name: "work"}
		job := &Job{Seq: 1, queue: queue, storedSeq: 1}
		sentAt := time.Now().Add(-time.Minute)
		job.claim = &claim{
			worker: &worker{queue: queue, runCtx: t.Context()}, job: job, stopProgress: func() {},
			delivery: delivery{count: 1, number: 1}, confirmedAt: sentAt, result: r, resultSentAt: sentAt,
		}
		return job
	}

	terminated := sentLongAgo(result{kind: resultTerm, body: "+TERM"})
	handedBack := sentLongAgo(result{kind: resultNak, body: "-NAK"})
	for name, err := range map[string]error{
		"Term": terminated.Term(t.Context(), ""), "Nak": handedBack.Nak(t.Context()), "a second Nak": handedBack.Nak(t.Context()),
	} {
		if !errors.Is(err, errLateResult) || bus.CodeOf(err) != bus.Conflict {
			t.Errorf("%s without a confirmation: %v", name, err)
		}
	}
}
