package api

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
)

// A nonce is accepted only once while its request is valid, even across cache rotations. If the cache is
// full, the request is rejected.
func TestNonceCacheRejectsReplays(t *testing.T) {
	begin := time.Unix(1e9, 0)
	for gap := time.Duration(0); gap <= 2*sig.Window; gap += 7 * time.Second {
		s := &nonceCache{capacity: 100}
		for at := time.Duration(0); at < 10*time.Minute; at += 13 * time.Second {
			nonce := fmt.Sprint(at)
			if err := s.consume(bus.UserKey{1}, nonce, begin.Add(at)); err != nil {
				t.Fatalf("after %s: %v", at, err)
			}
			if err := s.consume(bus.UserKey{1}, nonce, begin.Add(at+gap)); bus.CodeOf(err) != bus.Unauthenticated {
				t.Fatalf("after %s, and again %s later: %v", at, gap, err)
			}
		}
	}
	s := &nonceCache{capacity: 2}
	for n, want := range []bus.Code{"", "", bus.Conflict} {
		if err := s.consume(bus.UserKey{byte(n)}, "n", begin); bus.CodeOf(err) != want {
			t.Errorf("nonce %d: %v", n, err)
		}
	}
	if err := s.consume(bus.UserKey{9}, "n", begin.Add(nonceRetention+time.Second)); err != nil {
		t.Errorf("later: %v", err)
	}
}
