package seal

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/iotest"
	"time"

	"unibus.internal/bus"
)

// A source that breaks off, such as an HTTP body, must not become a signed shorter file.
func TestEncryptFailsIfTheSourceIsCutOff(t *testing.T) {
	alice := newTestUser(t, "alice")
	e := newTestEpoch(t, alice, nil, alice.asMember(bus.Owner))
	for _, size := range []int{0, 10, FileChunk, FileChunk + 10} {
		for _, cause := range []error{io.ErrUnexpectedEOF, fmt.Errorf("read body: %w", io.EOF)} {
			f, err := NewFile(e, alice, "x", rand.Reader, testTime)
			must(t, err)
			r := f.Encrypt(io.MultiReader(bytes.NewReader(make([]byte, size)), iotest.ErrReader(cause)))
			for range 2 {
				if _, err := io.ReadAll(r); !errors.Is(err, cause) {
					t.Errorf("%d bytes and then %q: %v", size, cause, err)
				}
			}
		}
	}
}

// A session that the tracker has forgotten and then sees again must not bring back its old messages.
func TestTrackerRefusesAReplayInAReturningSession(t *testing.T) {
	alice, tr, now := newTestUser(t, "alice").Key(), NewTracker(), testTime
	message := func(session byte, counter uint64) Message {
		now = now.Add(time.Second)
		return Message{Session: Session{session}, Counter: counter, SentAt: now}
	}
	see := func(m Message) error { _, err := tr.Observe(alice, m); return err }
	first := message(0, 1)
	must(t, see(first))
	for s := range byte(maxSessions) {
		must(t, see(message(s+1, 1)))
	}
	late := message(0, 2)
	must(t, see(message(0, 3)))
	wantCode(t, see(first), bus.Conflict, "the first message again")
	must(t, see(late))
}
