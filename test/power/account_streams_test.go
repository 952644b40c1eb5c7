package power

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// callTimeout limits one attempt of a program. A request that is sent during an election gets no response.
	callTimeout = 5 * time.Second
	// smallStream is a limit in bytes for which the server chooses its smallest blocks, of 32 kB.
	smallStream = 120_000
	// recordOverhead is more than the server stores with a message, besides its data.
	recordOverhead = 250
	// expiryDelay is how long the server may take to remove a message that has expired.
	expiryDelay = 10 * time.Second
)

// appStream is a stream of an application account, with a record of what the cluster has confirmed to a program that uses nothing
// but nats.go.
type appStream struct {
	account string
	js      jetstream.JetStream
	handle  jetstream.Stream
	config  jetstream.StreamConfig
	prefix  string // of the subjects that it stores

	last    uint64
	stored  map[uint64]appMessage
	removed map[uint64]bool
	erased  map[uint64]bool
	revived int          // deleted messages that came back, as they may with one replica: see TestDeletedMessageReturnsAfterCrash
	sent    atomic.Int64 // bytes, of all attempts
}

type appMessage struct {
	subject             string
	data                []byte
	ttl                 time.Duration
	sentAt, confirmedAt time.Time
	sentBefore          int64 // appStream.sent before this message
	mayBeGone           bool  // a request without a confirmation may have removed it
}

// addStream creates a stream, which stores the subjects that begin with its name unless it is a mirror.
func (w *world) addStream(account string, config jetstream.StreamConfig) *appStream {
	w.t.Helper()
	if config.Mirror == nil {
		config.Subjects = []string{config.Name + ".>"}
	}
	w.mustCall(func(ctx context.Context) error { return errorOf(w.programs.js[account].CreateStream(ctx, config)) })
	return w.openStream(account, config.Name, config.Name+".")
}

func (w *world) openStream(account, name, prefix string) *appStream {
	w.t.Helper()
	s := &appStream{
		account: account, js: w.programs.js[account], prefix: prefix,
		stored: map[uint64]appMessage{}, removed: map[uint64]bool{}, erased: map[uint64]bool{},
	}
	w.mustCall(func(ctx context.Context) (err error) {
		s.handle, err = s.js.Stream(ctx, name)
		return err
	})
	s.config = s.handle.CachedInfo().Config
	return s
}

// call repeats a request of a program until it succeeds.
func call(ctx context.Context, request func(context.Context) error) error {
	return confirm(ctx, func(ctx context.Context) error {
		limited, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		return request(limited)
	})
}

func (w *world) mustCall(request func(context.Context) error) {
	w.t.Helper()
	check(w.t, call(w.timeout(), request))
}

func (s *appStream) stream() *appStream { return s }

func (s *appStream) name() string { return s.account + "/" + s.config.Name }

func (s *appStream) isReplicated() bool { return s.config.Replicas > 1 }

// compressible returns data that no other message has, and that compression makes smaller.
func compressible(random *rand.Rand, size int) []byte {
	return bytes.Repeat(randomBytes(random, 16), 1+size/16)
}

// publish stores a message on a subject below the stream's prefix. header has names and values in turn.
func (s *appStream) publish(ctx context.Context, subject string, data []byte, header ...string) error {
	m := appMessage{subject: s.prefix + subject, data: data, sentAt: time.Now(), sentBefore: s.sent.Load()}
	msg := &nats.Msg{Subject: m.subject, Data: data, Header: nats.Header{jetstream.MsgIDHeader: {fmt.Sprint(m.sentAt.UnixNano())}}}
	for pair := range slices.Chunk(header, 2) {
		msg.Header.Set(pair[0], pair[1])
	}
	m.ttl, _ = time.ParseDuration(msg.Header.Get(jetstream.MsgTTLHeader)) // most have none
	var ack *jetstream.PubAck
	err := call(ctx, func(ctx context.Context) (err error) {
		s.sent.Add(int64(len(data) + recordOverhead))
		ack, err = s.js.PublishMsg(ctx, msg)
		return err
	})
	if err != nil {
		return err
	}
	if err := s.advance(ack.Sequence); err != nil {
		return err
	}
	m.confirmedAt = time.Now()
	s.stored[ack.Sequence] = m
	return nil
}

// advance notes the sequence number of a confirmed write, which no earlier write may have had.
func (s *appStream) advance(seq uint64) error {
	if seq <= s.last {
		return fmt.Errorf("a write got the sequence number %d, and %d was confirmed before", seq, s.last)
	}
	s.last = seq
	return nil
}

// tryWrite stores one message of which no record is kept. It may be called beside step.
func (s *appStream) tryWrite(ctx context.Context) error {
	s.sent.Add(recordOverhead)
	return errorOf(s.js.Publish(ctx, s.prefix+"probe", nil))
}

// forget notes that messages are to be removed.
func (s *appStream) forget(isRemoved func(seq uint64, m appMessage) bool) {
	for seq, m := range s.stored {
		if isRemoved(seq, m) {
			delete(s.stored, seq)
			s.removed[seq] = true
		}
	}
}

// forgetOlder notes that only the newest message of a subject is to stay.
func (s *appStream) forgetOlder(subject string) {
	newest := uint64(0)
	for seq, m := range s.stored {
		if m.subject == s.prefix+subject {
			newest = max(newest, seq)
		}
	}
	s.forget(func(seq uint64, m appMessage) bool { return m.subject == s.prefix+subject && seq < newest })
}

// remove deletes a message, or erases it: the server then writes its block anew.
func (s *appStream) remove(ctx context.Context, seq uint64, erases bool) error {
	s.forget(func(other uint64, _ appMessage) bool { return other == seq })
	remove := s.handle.DeleteMsg
	if erases {
		remove = s.handle.SecureDeleteMsg
		s.erased[seq] = true
	}
	return call(ctx, func(ctx context.Context) error {
		err := remove(ctx, seq)
		if err != nil && errors.Is(errorOf(s.handle.GetMsg(ctx, seq)), jetstream.ErrMsgNotFound) {
			return nil // an earlier attempt or a limit has removed it
		}
		return err
	})
}

func (s *appStream) purge(ctx context.Context, options ...jetstream.StreamPurgeOpt) error {
	return call(ctx, func(ctx context.Context) error { return s.handle.Purge(ctx, options...) })
}

func (s *appStream) purgeAll(ctx context.Context) error {
	s.forget(func(uint64, appMessage) bool { return true })
	return s.purge(ctx)
}

func (s *appStream) purgeSubject(ctx context.Context, subject string) error {
	s.forget(func(_ uint64, m appMessage) bool { return m.subject == s.prefix+subject })
	return s.purge(ctx, jetstream.WithPurgeSubject(s.prefix+subject))
}

// ballastSubject is that of the messages of outgrowLog.
const ballastSubject = "job.ballast"

// outgrowLog stores over 8 MiB that the Raft log cannot compress, after which each server takes a snapshot of the stream.
func (s *appStream) outgrowLog(ctx context.Context, random *rand.Rand) error {
	size := 900_000
	if s.config.MaxBytes == smallStream {
		size = smallStream / 2
	}
	for range 9_000_000 / size {
		if err := s.publish(ctx, ballastSubject, randomBytes(random, size)); err != nil {
			return err
		}
	}
	return nil
}

// read returns the messages of the stream, by sequence number.
func (s *appStream) read(ctx context.Context) (map[uint64]*jetstream.RawStreamMsg, error) {
	all := map[uint64]*jetstream.RawStreamMsg{}
	for next := uint64(1); ; {
		limited, cancel := context.WithTimeout(ctx, callTimeout)
		m, err := s.handle.GetMsg(limited, next, jetstream.WithGetMsgSubject(">"))
		if cancel(); errors.Is(err, jetstream.ErrMsgNotFound) {
			return all, nil
		}
		if err != nil {
			return nil, err
		}
		all[m.Sequence] = m
		next = m.Sequence + 1
	}
}

func (s *appStream) verify(ctx context.Context) error {
	began := time.Now()
	got, err := s.read(ctx)
	if err != nil {
		return err
	}
	for seq, found := range got {
		if s.removed[seq] && !s.erased[seq] && !s.isReplicated() {
			s.revived++
			delete(s.removed, seq)
			s.stored[seq] = appMessage{subject: found.Subject, data: found.Data, mayBeGone: true}
		}
		m, isKnown := s.stored[seq]
		lifetime := m.lifetime(s.config)
		hasExpired := isKnown && lifetime > 0 && began.Sub(m.confirmedAt) > lifetime+expiryDelay
		if s.removed[seq] || hasExpired {
			return fmt.Errorf("message %d is back", seq)
		}
	}
	if err := s.findLoss(got, s.config); err != nil {
		return err
	}
	s.forget(func(seq uint64, _ appMessage) bool { return got[seq] == nil })
	return nil
}

// findLoss returns an error unless got has each confirmed message that a stream with these limits must have.
func (s *appStream) findLoss(got map[uint64]*jetstream.RawStreamMsg, limits jetstream.StreamConfig) error {
	for _, seq := range slices.Sorted(maps.Keys(s.stored)) {
		want, m := s.stored[seq], got[seq]
		lifetime := want.lifetime(limits)
		mayHaveExpired := lifetime > 0 && time.Since(want.sentAt) > lifetime
		mayBeEvicted := limits.MaxBytes > 0 && limits.Discard == jetstream.DiscardOld && s.sent.Load()-want.sentBefore > limits.MaxBytes
		switch {
		case m == nil && !want.mayBeGone && !mayHaveExpired && !mayBeEvicted:
			return fmt.Errorf("message %d of %d is lost", seq, s.last)
		case m != nil && (m.Subject != want.subject || !bytes.Equal(m.Data, want.data)):
			return fmt.Errorf("message %d has changed", seq)
		}
	}
	return nil
}

// lifetime returns how long a message is kept, or 0 if it does not expire.
func (m appMessage) lifetime(limits jetstream.StreamConfig) time.Duration {
	if m.ttl > 0 && limits.AllowMsgTTL {
		return m.ttl
	}
	return limits.MaxAge
}

// removeEach deletes or erases all messages, one by one.
func (s *appStream) removeEach(ctx context.Context, erases bool) error {
	var got map[uint64]*jetstream.RawStreamMsg
	err := confirm(ctx, func(ctx context.Context) (err error) {
		got, err = s.read(ctx)
		return err
	})
	for _, seq := range slices.Sorted(maps.Keys(got)) {
		err = errors.Join(err, s.remove(ctx, seq, erases))
	}
	return err
}
