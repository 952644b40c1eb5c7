package api

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

func TestHintsNameOnlyCommandsThatTheCallerMayRun(t *testing.T) {
	records := accesstest.New(t)
	records.Level = stream.NewestLevel
	users := map[string]record.User{}
	add := func(handle bus.Handle, rights bus.AccountRights, edit func(*record.User)) {
		u := accesstest.User(accesstest.Key(t), handle)
		edit(&u)
		u = u.WithAccountGrants([]record.AccountGrant{
			{Account: "shop", AccountRights: rights, GrantedBy: "direct", GrantedAt: records.T, Delegated: u.Home != ""},
		})
		records.Put(uint64(len(users)+1), u.Key.Hex(), accesstest.Encode(t, u))
		if err := records.State().Unreadable(u.Key.Hex()); err != nil {
			t.Fatal(err, records.State().UnreadableRecords())
		}
		users[string(handle)] = u
	}

	full := bus.AccountRights{Mode: bus.AccountFull}
	limited := bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"publish:orders.new"}}
	add("admin", full, func(u *record.User) { u.Role = bus.Admin })
	add("lead", bus.OwnerRights(), func(*record.User) {})
	add("dev", full, func(*record.User) {})
	add("guest", limited, func(*record.User) {})
	add("shared", full, func(u *record.User) { u.Machine = true })
	add("shop-web", full, func(u *record.User) { u.Machine, u.KeyDisabled, u.Home, u.DefaultAccount = true, true, "shop", "shop" })

	const askAdmin = "Ask an admin."
	for _, tt := range []struct{ reader, about, command, want string }{
		{"admin", "shared", "token create", "unibusctl token create"},
		{"admin", "dev", "token create", "Ask dev to do this."},
		{"dev", "dev", "token create", "unibusctl token create"},
		{"dev", "shop-web", "token create", askOwner},
		{"lead", "shop-web", "token create", "unibusctl token create"},
		{"lead", "shop-web", "token create --leaf", askAdmin},
		{"lead", "shared", "token create", askAdmin},
		{"lead", "shop-web", "account grant", "unibusctl account grant"},
		{"lead", "shared", "account grant", askAdmin},
		{"lead", "shop-web", "user resume", askAdmin},
		{"lead", "shop-web", "audit list --user shop-web", askAdmin},
		{"dev", "shared", "user show", "unibusctl user show --account shop"},
		{"guest", "guest", "user show", "unibusctl user show"},
		{"guest", "guest", "conn list --account shop", askOwner},
		{"dev", "guest", "conn list --account shop", "unibusctl conn list --account shop"},
		{"dev", "shared", "a command of a later release", askAdmin},
	} {
		c := &caller{key: users[tt.reader].Key, state: records.State()}
		c.access, _ = c.state.Access(c.key)
		if got := c.nextStepFor("unibusctl "+tt.command, bus.Handle(tt.about), "shop"); got != tt.want {
			t.Errorf("%s reads %q about %s as %q, want %q", tt.reader, tt.command, tt.about, got, tt.want)
		}
	}
}
