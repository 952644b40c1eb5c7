package stream

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/jsapi"
)

// electingJetStream ignores or rejects the requests that arrive before its elections end, and answers later ones after a delay.
type electingJetStream struct {
	jetstream.JetStream
	streamElected, metaElected time.Time
	delay                      time.Duration
}

func (s electingJetStream) Stream(ctx context.Context, _ string) (jetstream.Stream, error) {
	answer := time.After(s.delay)
	if time.Now().Before(s.streamElected) {
		answer = nil
	}
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-answer:
		return nil, jetstream.ErrStreamNotFound
	}
}

func (s electingJetStream) DeleteConsumer(context.Context, string, string) error {
	if time.Now().Before(s.metaElected) {
		return &jetstream.APIError{ErrorCode: jsapi.CodeUnavailable}
	}
	return jetstream.ErrConsumerNotFound
}

func TestAwaitElectionsEndsWithTheLaterElection(t *testing.T) {
	const early, late = 4100 * time.Millisecond, 61100 * time.Millisecond
	for name, c := range map[string]struct{ stream, meta, delay, want time.Duration }{
		"a healthy cluster":       {0, 0, 0, 0},
		"the stream is last":      {late, early, 0, late},
		"the meta leader is last": {early, late, 0, late},
		"a slow server":           {0, 0, early, early},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			AwaitElections(t.Context(), electingJetStream{nil, began.Add(c.stream), began.Add(c.meta), c.delay}, "s")
			if took := time.Since(began); took < c.want || took >= c.want+electionPollInterval {
				t.Errorf("%s: took %s, want %s", name, took, c.want)
			}
		})
	}
}
