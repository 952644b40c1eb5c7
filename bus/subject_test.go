package bus

import (
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus/internal/nkey/nkeytest"
)

// Senders parses each key once, refuses every key that ParseRoomSubject refuses, and
// has a limited size.
func TestSenders(t *testing.T) {
	var s Senders
	kp, _ := nkeytest.NewPair(nkeys.PrefixByteUser)
	pub, _ := kp.PublicKey()
	k, err := ParseUserKey(pub)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		room, user, topic, err := s.ParseRoomSubject("feed.ops." + k.NKey() + ".a.b")
		if err != nil || room != "ops" || user != k || topic != "a.b" {
			t.Errorf("%s %s %s %v", room, user, topic, err)
		}
	}
	misspelt := k.NKey()[:55] + "A"
	if misspelt == k.NKey() { // one key in 32
		misspelt = k.NKey()[:55] + "B"
	}
	for _, token := range []string{k.Hex(), strings.ToLower(k.NKey()), misspelt, "", "x"} {
		if _, err := s.Key(token); CodeOf(err) != Invalid {
			t.Errorf("%q is a sender: %v", token, err)
		}
	}
	if len(s.cache) != 1 {
		t.Errorf("%d senders are remembered", len(s.cache))
	}
	s.cache = map[string]UserKey{}
	for i := range maxCachedSenders {
		s.cache[strconv.Itoa(i)] = UserKey{}
	}
	if got, err := s.Key(k.NKey()); err != nil || got != k || len(s.cache) != 1 {
		t.Errorf("beyond what is remembered: %v %v, %d", got, err, len(s.cache))
	}
}

// BenchmarkSenders measures the time to find out who sent a message.
func BenchmarkSenders(b *testing.B) {
	kp, _ := nkeytest.NewPair(nkeys.PrefixByteUser)
	pub, _ := kp.PublicKey()
	subject := "feed.ops." + pub + ".a.b"
	b.Run("unknown", func(b *testing.B) {
		for b.Loop() {
			_, _, _, _ = ParseRoomSubject(subject)
		}
	})
	b.Run("known", func(b *testing.B) {
		var s Senders
		for b.Loop() {
			_, _, _, _ = s.ParseRoomSubject(subject)
		}
	})
}
