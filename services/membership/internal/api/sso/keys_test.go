package sso

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// A key that the provider has replaced stops working within ten seconds, even if nobody uses the new one. The new key
// works at once, although it has the same ID. Forged tokens delay neither by more than that.
func TestReplacedKey(t *testing.T) {
	p := newFakeProvider(t)
	now := time.Now()
	v := New(nil, func() time.Time { return now })
	want := func(what, token string, code bus.Code) {
		t.Helper()
		if _, err := p.verify(t, v, false /* userinfo */, bus.SignIn{IDToken: token}); bus.CodeOf(err) != code {
			t.Errorf("%s: got %v, want the code %q", what, err, code)
		}
	}
	replaceKey := func() (token string) {
		p.key = newFakeProvider(t).key
		return p.idToken(t, nil)
	}

	first := p.idToken(t, nil)
	for range 20 {
		want("the first key", first, "")
	}
	if n := p.keyRequests.Load(); n != 1 {
		t.Errorf("20 sign-ins have made %d requests for keys", n)
	}

	second := replaceKey()
	now = now.Add(10 * time.Second)
	want("a withdrawn key", first, bus.Unauthenticated)
	want("its replacement", second, "")

	third := replaceKey()
	want("a new key with a known ID", third, "")

	for range 50 {
		_, _ = p.verify(t, v, false /* userinfo */, bus.SignIn{IDToken: first})
	}
	fourth := replaceKey()
	now = now.Add(10 * time.Second)
	want("a new key after a flood", fourth, "")
	want("a withdrawn key after a flood", third, bus.Unauthenticated)

	p.Close()
	now = now.Add(10 * time.Second)
	want("a key that can't be checked", fourth, bus.Unavailable)
}
