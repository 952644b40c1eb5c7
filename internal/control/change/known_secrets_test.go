package change

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// wantUndecided compares the undecided secrets of all departed users with a text such as "ann: 1 keys, 0 tokens, 0 hooks".
func (w secretsWorld) wantUndecided(when, want string) {
	w.t.Helper()
	var got []string
	for _, d := range DepartedUsers(w.State()) {
		if c := d.Undecided; record.CountSecrets(c) > 0 {
			got = append(got, fmt.Sprintf("%s: %d keys, %d tokens, %d hooks", d.User.Handle, len(c.Keys), len(c.Tokens), len(c.Hooks)))
		}
	}
	if strings.Join(got, "; ") != want {
		w.t.Errorf("%s, the undecided secrets are %q, want %q", when, got, want)
	}
}

func TestSecretsAreReportedUntilKept(t *testing.T) {
	const both = "ann: 1 keys, 1 tokens, 0 hooks"
	w, ctx := newSecretsWorld(t), t.Context()
	w.createToken(w.as(w.ann), bus.NewLoginToken{Permanent: true})
	unmarked := w.add("bot", w.ann.NKey(), func(*record.User) {})
	w.wantUndecided("while ann has access", "")
	if _, err := w.Store.KeepSecrets(ctx, w.ann); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("keeping the secrets of an active user: %v", err)
	}

	w.must(w.Store.SuspendUser(ctx, w.ann))
	w.wantUndecided("after a suspension", both)
	w.must(w.Store.KeepSecrets(ctx, w.ann))
	w.wantUndecided("after keeping them", "")
	if !w.must(w.Store.KeepSecrets(ctx, w.ann)).Already {
		t.Error("keeping them again is a change")
	}

	// Each departure needs a decision of its own.
	w.must(w.Store.ResumeUser(ctx, w.ann))
	w.must(w.Store.PatchUser(ctx, w.ann, bus.UserPatch{Expires: true, ExpiresAt: new(w.State().Now.Add(time.Hour))}))
	w.wait(time.Hour)
	w.wantUndecided("after a later expiry", both)
	w.must(w.Store.KeepSecrets(ctx, w.ann))
	w.must(w.Store.RevokeUser(ctx, w.ann))
	w.wantUndecided("after a later revocation", both)

	w.wait(-time.Second) // another node's clock
	w.must(w.Store.KeepSecrets(ctx, w.ann))
	w.must(w.Store.RevokeUser(ctx, w.ann))
	w.wantUndecided("after a repeated revocation", "")
	w.must(w.Store.PatchUser(ctx, unmarked, bus.UserPatch{Machine: new(true)}))
	w.wantUndecided("after another key has turned up", "ann: 1 keys, 0 tokens, 0 hooks")
}

func TestKeepingSecretsWaitsForLevel13(t *testing.T) {
	w := newSecretsWorld(t)
	w.Level = stream.Level12
	w.must(w.Store.RevokeUser(t.Context(), w.ann))

	_, err := w.Store.KeepSecrets(t.Context(), w.ann)
	if reason, _ := bus.ReasonOf(err); reason != bus.ReasonKeepNeedsUpgrade {
		t.Errorf("got %v", err)
	}
	w.wantUndecided("at level 12", "ann: 1 keys, 0 tokens, 0 hooks")
}

func TestReplacedSecretsAreReportedUntilTheyEnd(t *testing.T) {
	w, ctx := newSecretsWorld(t), t.Context()
	room := bus.Room{V: bus.RoomVersion, ID: "ops", Status: bus.RoomActive, Creator: w.ann, Durable: true}
	storeRecord(t, w.Memory, access.RoomKey(room.ID), room)
	_, err := w.as(w.ann).CreateHook(ctx, room.ID, newKey(t), bus.NewHook{Name: "ci"})
	w.must(Result{}, err)
	token := w.createToken(w.as(w.ann), bus.NewLoginToken{Permanent: true})
	w.must(w.Store.RevokeUser(ctx, w.ann))

	w.must(w.Store.PatchUser(ctx, w.billing, bus.UserPatch{DisableKey: true}))
	w.mustRotate(token, bus.TokenRotation{})
	renewed, err := w.Store.RenewHook(ctx, room.ID, "ci", nil)
	w.must(Result{}, err)
	w.wantUndecided("during the overlap", "ann: 0 keys, 1 tokens, 1 hooks")
	if d, _ := Departed(w.State(), w.ann); !d.Left.Hooks[0].SeenOnlyOld || !record.OldSecretEnd(d.Left.Hooks[0]).Equal(w.State().Now.Add(time.Hour)) {
		t.Errorf("the renewed hook is %+v", d.Left.Hooks[0])
	}

	w.must(w.Store.EndOldHookSecrets(ctx, room.ID, "ci"))
	if hash := record.HashHookSecret(renewed.Secret); !w.State().HookBySecret(hash).MayPostWithSecret(hash, w.State().Now) {
		t.Error("the hook's new secret has ended too")
	}
	w.wait(24 * time.Hour)
	w.wantUndecided("after the overlap", "")
}
