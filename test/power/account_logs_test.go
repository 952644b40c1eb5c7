package power

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// appLog publishes in a stream with the retention limits, and removes messages in every way that its settings allow.
type appLog struct {
	*appStream
	isSparse bool // it only removes single messages, and most of them, so that its blocks get compacted
}

func (l appLog) step(ctx context.Context, random *rand.Rand) error {
	if l.isSparse {
		return l.thinOut(ctx, random)
	}
	subject := fmt.Sprint("topic", random.IntN(3))
	data := compressible(random, 100+random.IntN(8000))
	seqs := slices.Sorted(maps.Keys(l.stored))
	switch choice := random.IntN(30); {
	case len(seqs) == 0:
	case choice < 4: // the server then has to remember a sequence number whose message is gone
		return l.remove(ctx, seqs[len(seqs)-1], choice%2 == 0)
	case choice < 6:
		return l.remove(ctx, seqs[random.IntN(len(seqs))], choice%2 == 0)
	case choice == 6:
		return l.purgeSome(ctx, random, subject, seqs)
	case choice == 7 && l.config.AllowRollup:
		defer l.forgetOlder(subject)
		return l.publish(ctx, subject, data, jetstream.MsgRollup, jetstream.MsgRollupSubject)
	case choice < 20 && l.config.AllowMsgTTL:
		return l.publish(ctx, "brief", data, jetstream.MsgTTLHeader, []string{"2s", "6s", "1h"}[choice%3])
	}
	return l.publish(ctx, subject, data)
}

func (l appLog) purgeSome(ctx context.Context, random *rand.Rand, subject string, seqs []uint64) error {
	switch choice := random.IntN(4); {
	case choice == 0:
		return l.purgeAll(ctx)
	case choice == 1:
		return l.purgeSubject(ctx, subject)
	case choice == 2 && !l.isReplicated(): // see TestReplaySkipsPurgeThatKeeps
		l.forgetOlder(subject)
		return l.purge(ctx, jetstream.WithPurgeSubject(l.prefix+subject), jetstream.WithPurgeKeep(1))
	}
	first := seqs[random.IntN(len(seqs))]
	l.forget(func(seq uint64, _ appMessage) bool { return seq < first })
	return l.purge(ctx, jetstream.WithPurgeSequence(first))
}

func (l appLog) thinOut(ctx context.Context, random *rand.Rand) error {
	for range 3 {
		if err := l.publish(ctx, "topic", compressible(random, 3000)); err != nil {
			return err
		}
	}
	for len(l.stored) > 15 {
		seqs := slices.Sorted(maps.Keys(l.stored))
		if err := l.remove(ctx, seqs[random.IntN(len(seqs))], random.IntN(4) == 0); err != nil {
			return err
		}
	}
	return nil
}

// emptiedLog is an appLog that idle rounds empty.
type emptiedLog struct{ appLog }

func (e emptiedLog) empty(ctx context.Context, random *rand.Rand) error {
	switch {
	case e.config.MaxAge > 0:
		return nil
	case random.IntN(4) == 0:
		return e.purgeAll(ctx)
	}
	return e.removeEach(ctx, random.IntN(2) == 0)
}

// appMirror is a mirror, which must get every message that stays in its origin.
type appMirror struct {
	*appStream
	origin *appStream
}

func (w *world) newMirror(origin *appStream, config jetstream.StreamConfig) appMirror {
	config.Mirror = &jetstream.StreamSource{Name: origin.config.Name}
	return appMirror{w.addStream(origin.account, config), origin}
}

// step only asks for the mirror: the steps of its origin change it.
func (m appMirror) step(ctx context.Context, _ *rand.Rand) error {
	return call(ctx, func(ctx context.Context) error { return errorOf(m.js.Stream(ctx, m.config.Name)) })
}

// tryWrite stores a message in the origin, and waits a moment for the mirror to reach it.
func (m appMirror) tryWrite(ctx context.Context) error {
	m.origin.sent.Add(recordOverhead)
	ack, err := m.js.Publish(ctx, m.origin.prefix+"probe", nil)
	if err != nil {
		return err
	}
	return confirm(ctx, func(ctx context.Context) error {
		s, err := m.js.Stream(ctx, m.config.Name)
		if err == nil && s.CachedInfo().State.LastSeq < ack.Sequence {
			err = fmt.Errorf("it is at %d of %d: %+v", s.CachedInfo().State.LastSeq, ack.Sequence, s.CachedInfo().Mirror)
		}
		return err
	})
}

func (m appMirror) verify(ctx context.Context) error {
	got, err := m.read(ctx)
	if err != nil {
		return err
	}
	return m.origin.findLoss(got, m.config)
}

// appSchedules schedules messages. Some are due within seconds, and the others replace one that is never due.
type appSchedules struct {
	*appStream
	count int
	due   map[string][]byte // by the subject on which it is to appear
}

func (w *world) newSchedules(account string, config jetstream.StreamConfig) *appSchedules {
	config.AllowMsgSchedules = true
	return &appSchedules{appStream: w.addStream(account, config), due: map[string][]byte{}}
}

func (s *appSchedules) step(ctx context.Context, random *rand.Rand) error {
	s.count++
	data := compressible(random, 200)
	target := fmt.Sprint(s.prefix, "fired.", s.count)
	schedule := func(subject string, delay time.Duration) error {
		at := "@at " + time.Now().Add(delay).UTC().Format(time.RFC3339)
		return s.publish(ctx, subject, data, "Nats-Schedule", at, "Nats-Schedule-Target", target)
	}
	if random.IntN(2) == 0 {
		defer s.forgetOlder("never")
		return schedule("never", 24*time.Hour)
	}
	if err := schedule(fmt.Sprint("soon.", s.count), between(random, time.Second, 8*time.Second)); err != nil {
		return err
	}
	s.due[target] = data
	delete(s.stored, s.last) // it goes when it fires
	return nil
}

// verify also adopts the messages that have fired, which must stay from then on.
func (s *appSchedules) verify(ctx context.Context) error {
	for target, data := range s.due {
		m, err := s.handle.GetLastMsgForSubject(ctx, target)
		if err != nil {
			return fmt.Errorf("%s has not fired: %w", strings.TrimPrefix(target, s.prefix), err)
		}
		s.stored[m.Sequence] = appMessage{subject: target, data: data}
		delete(s.due, target)
	}
	return s.appStream.verify(ctx)
}

func (s *appSchedules) empty(ctx context.Context, _ *rand.Rand) error {
	if err := confirm(ctx, s.verify); err != nil {
		return err
	}
	return s.removeEach(ctx, false)
}
