package change

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// secretsWorld is a cluster in memory with the admin ann, who has added the machine billing.
type secretsWorld struct {
	*Memory
	t            *testing.T
	ann, billing bus.UserKey
}

func newSecretsWorld(t *testing.T) secretsWorld {
	t.Helper()
	w := secretsWorld{Memory: NewMemory(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)), t: t}
	w.add("root", "direct", func(u *record.User) { u.Role = bus.Admin })
	w.ann = w.add("ann", "direct", func(u *record.User) { u.Role = bus.Admin })
	w.billing = w.add("billing", w.ann.NKey(), func(u *record.User) { u.Machine = true })
	return w
}

func (w secretsWorld) add(name bus.Handle, by string, edit func(*record.User)) bus.UserKey {
	u := accesstest.User(newKey(w.t), name)
	u.CreatedBy = by
	edit(&u)
	storeRecord(w.t, w.Memory, u.Key.Hex(), u)
	return u.Key
}

// must fails the test unless a change was stored. Memory has no servers that could confirm closing connections.
func (w secretsWorld) must(res Result, err error) Result {
	w.t.Helper()
	if err != nil && !errors.As(err, new(*Unproven)) {
		w.t.Fatal(err)
	}
	return res
}

func (w secretsWorld) as(k bus.UserKey) *Store { return w.Store.As(Caller{Name: k.NKey(), Key: k}) }

func (w secretsWorld) wait(d time.Duration) { w.SetTime(w.State().Now.Add(d)) }

func (w secretsWorld) createToken(s *Store, request bus.NewLoginToken) string {
	w.t.Helper()
	_, token := record.GenerateLoginToken()
	_, res, err := s.AddLoginToken(w.t.Context(), w.billing, token, request)
	w.must(res, err)
	return token.ID
}

func (w secretsWorld) token(id string) (record.LoginToken, bus.TokenEnd) {
	u, _ := w.State().TokenHolder(id)
	token, _ := u.LoginToken(id)
	return token, u.TokenEnd(token, w.State().Now)
}

// rotate rotates a token of billing as the operator, and returns the successor's ID.
func (w secretsWorld) rotate(id string, request bus.TokenRotation) (string, error) {
	if request.Secret == "" {
		request.Secret = bus.NewSuccessorToken(id)
	}
	_, err := ToChange(w.Store.RotateLoginToken(w.t.Context(), w.billing, id, request))
	return record.LoginTokenFor(request.Secret).ID, err
}

func (w secretsWorld) mustRotate(id string, request bus.TokenRotation) string {
	w.t.Helper()
	successor, err := w.rotate(id, request)
	w.must(Result{}, err)
	return successor
}

func TestSuccessorInheritsSettings(t *testing.T) {
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		old           bus.NewLoginToken
		request       bus.TokenRotation
		oldLeft, life time.Duration // a life of 0 is permanent
	}{
		"permanent":       {bus.NewLoginToken{Permanent: true}, bus.TokenRotation{}, day, 0},
		"30 days":         {bus.NewLoginToken{TTL: 30 * day}, bus.TokenRotation{Overlap: new(time.Hour)}, time.Hour, 30 * day},
		"never extended":  {bus.NewLoginToken{TTL: 3 * time.Hour}, bus.TokenRotation{}, time.Hour, 3 * time.Hour},
		"already expired": {bus.NewLoginToken{TTL: time.Hour}, bus.TokenRotation{}, -time.Hour, time.Hour},
		"no overlap":      {bus.NewLoginToken{}, bus.TokenRotation{Overlap: new(time.Duration(0)), Permanent: true}, 0, 0},
		"another life":    {bus.NewLoginToken{Permanent: true}, bus.TokenRotation{TTL: 7 * day}, day, 7 * day},
	} {
		w := newSecretsWorld(t)
		w.Level = stream.Level12 // rotation stores nothing new
		c.old.Name = "prod"
		id := w.createToken(w.Store, c.old)
		w.wait(2 * time.Hour)

		successor, end := w.token(w.mustRotate(id, c.request))
		var life time.Duration
		if successor.ExpiresAt != nil {
			life = successor.ExpiresAt.Sub(w.State().Now)
		}
		if end != "" || successor.Name != "prod" || life != c.life {
			t.Errorf("%s: the successor is %+v (%s)", name, successor, end)
		}
		if old, _ := w.token(id); old.ExpiresAt == nil || old.ExpiresAt.Sub(w.State().Now) != c.oldLeft {
			t.Errorf("%s: the old token expires at %v", name, old.ExpiresAt)
		}
	}
}

func TestRotationHasOneSuccessor(t *testing.T) {
	w := newSecretsWorld(t)
	id := w.createToken(w.Store, bus.NewLoginToken{Permanent: true})
	request := bus.TokenRotation{Secret: bus.NewSuccessorToken(id)}
	first := w.mustRotate(id, request)
	rotated, _, _ := w.State().User(w.billing)

	w.wait(time.Hour)
	w.mustRotate(id, request)
	if _, err := w.rotate(id, bus.TokenRotation{}); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("a second successor: %v", err)
	}
	if now, _, _ := w.State().User(w.billing); !reflect.DeepEqual(now, rotated) {
		t.Errorf("repeating the rotation has changed the tokens to %+v", now.LoginTokens())
	}

	// The first successor's secret is lost, and it is replaced in turn.
	second := w.mustRotate(first, bus.TokenRotation{Overlap: new(time.Duration(0))})
	if _, err := w.rotate(id, bus.TokenRotation{}); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("a second successor beside the successor's successor: %v", err)
	}

	// Without a working successor, the token gets a new one with its original lifetime. No revoked one comes back.
	w.must(w.Store.RevokeLoginToken(t.Context(), w.billing, second))
	if _, err := w.rotate(id, request); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("reusing an ended successor: %v", err)
	}
	if third, end := w.token(w.mustRotate(id, bus.TokenRotation{})); end != "" || third.ExpiresAt != nil {
		t.Errorf("the third successor is %+v (%s)", third, end)
	}
}

// An admin who learns of a leak during the overlap repeats the command with a shorter one.
func TestRepeatedRotationShortensOverlap(t *testing.T) {
	w := newSecretsWorld(t)
	id := w.createToken(w.Store, bus.NewLoginToken{Permanent: true})
	secret := bus.NewSuccessorToken(id)
	w.mustRotate(id, bus.TokenRotation{Secret: secret, Overlap: new(7 * 24 * time.Hour)})

	w.mustRotate(id, bus.TokenRotation{Secret: secret})
	w.wait(2 * bus.DefaultTokenOverlap)
	if _, end := w.token(id); end != "" {
		t.Errorf("a repetition without an overlap has ended the old token: %s", end)
	}

	successor := w.mustRotate(id, bus.TokenRotation{Secret: secret, Overlap: new(time.Duration(0))})
	if _, end := w.token(id); end == "" {
		t.Error("the old token still works")
	}
	if _, end := w.token(successor); end != "" {
		t.Errorf("the successor has ended: %s", end)
	}
}

func TestRejectedRotationChangesNothing(t *testing.T) {
	w := newSecretsWorld(t)
	var ids []string
	for range record.MaxLoginTokens {
		ids = append(ids, w.createToken(w.Store, bus.NewLoginToken{Permanent: true}))
	}
	unrelated, _ := record.GenerateLoginToken()
	for name, request := range map[string]bus.TokenRotation{
		"too many tokens": {}, "an unrelated secret": {Secret: unrelated}, "a negative overlap": {Overlap: new(-time.Second)},
	} {
		if _, err := w.rotate(ids[0], request); err == nil {
			t.Errorf("%s: the token is rotated", name)
		}
		if old, _ := w.token(ids[0]); old.ExpiresAt != nil {
			t.Errorf("%s: the old token has got an expiry", name)
		}
	}

	w.must(w.Store.RevokeLoginToken(t.Context(), w.billing, ids[1]))
	if _, err := w.rotate(ids[1], bus.TokenRotation{}); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("a revoked token: %v", err)
	}
}
