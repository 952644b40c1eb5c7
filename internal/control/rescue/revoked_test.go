package rescue

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// ann added the machine deploy, which added bot. She may have both keys, so a restore that revokes her doesn't bring back the
// tokens and hooks that were created with them.
func TestRestoreWithholdsSecretsOfAddedMachines(t *testing.T) {
	f := newTokenFixture(t)
	deploy, hook, bob := accesstest.Key(t), accesstest.Key(t), accesstest.Key(t)
	f.putUser(bob, "bob", nil)
	f.putUser(deploy, "deploy", func(u *record.User) { u.Machine, u.Role, u.CreatedBy = true, bus.Admin, f.admin.NKey() })
	f.putUser(f.bot, "bot", func(u *record.User) { f.withTokens(u); u.CreatedBy = deploy.NKey() })
	f.putRoom("alerts", f.bot, func(r *bus.Room) { r.Durable = true })
	f.putUser(hook, record.HookHandle(hook), func(u *record.User) {
		secret := record.HookSecret{SHA256: record.HashHookSecret("secret"), SeenBy: f.bot.NKey()}
		u.Hook = &record.Hook{Room: "alerts", Name: "pager", Topic: "x", Secrets: []record.HookSecret{secret}}
	})
	for _, c := range []struct {
		revoked     bus.UserKey
		tokens      string
		hookKnownTo bus.Handle
		hookStatus  bus.Status
	}{
		{f.admin, "a1 false ann, a2 false ann", "ann", bus.Revoked},
		{bob, "a1 true, a2 true", "", bus.Active},
	} {
		o := RestoreOptions{ReviveTokens: TokenChoice{All: true}, Revoked: []bus.UserKey{c.revoked}}
		p := mustPlan(t, f.recordFixture, newRecordFixture(t), o)
		if got := describeTokens(p.tokens); got != c.tokens {
			t.Errorf("the tokens are %q, want %q", got, c.tokens)
		}
		written, err := access.DecodeUser(p.writes[PartUsers][hook.Hex()])
		if err != nil {
			t.Fatal(err)
		}
		if len(p.hooks) != 1 || p.hooks[0].KnownTo != c.hookKnownTo || written.Status != c.hookStatus {
			t.Errorf("the hook is %s and reported as %+v, want %s and known to %q", written.Status, p.hooks, c.hookStatus, c.hookKnownTo)
		}
	}
}
