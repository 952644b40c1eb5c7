package stream

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

// fakeJetStream is a fake JetStream that returns these errors in order, and repeats the last one.
type fakeJetStream struct {
	jetstream.JetStream
	stream, leader []error
}

func popError(all *[]error) error {
	err := (*all)[0]
	if len(*all) > 1 {
		*all = (*all)[1:]
	}
	return err
}

func (s *fakeJetStream) Stream(context.Context, string) (jetstream.Stream, error) {
	return nil, popError(&s.stream)
}

func (s *fakeJetStream) DeleteConsumer(context.Context, string, string) error {
	return popError(&s.leader)
}

// One "stream not found" proves nothing: the servers must repeat it, and their leader too.
func TestFind(t *testing.T) {
	type errs = []error
	none, there := jetstream.ErrStreamNotFound, jetstream.ErrConsumerNotFound
	for name, c := range map[string]struct {
		fakeJetStream
		absent bool
		code   bus.Code
	}{
		"exists":                      {fakeJetStream{stream: errs{nil}}, false, ""},
		"does not exist":              {fakeJetStream{stream: errs{none}, leader: errs{none}}, true, bus.Internal},
		"a server starts":             {fakeJetStream{stream: errs{none}, leader: errs{there}}, false, bus.Unavailable},
		"no leader":                   {fakeJetStream{stream: errs{none}, leader: errs{context.DeadlineExceeded}}, false, bus.Unavailable},
		"a new leader has to read":    {fakeJetStream{stream: errs{none}, leader: errs{none, none, there}}, false, bus.Unavailable},
		"there at the second attempt": {fakeJetStream{stream: errs{none, nil}, leader: errs{none}}, false, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			_, err := Find(t.Context(), &c.fakeJetStream, "s")
			if errors.Is(err, none) != c.absent || (!c.absent && bus.CodeOf(err) != c.code) {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}
