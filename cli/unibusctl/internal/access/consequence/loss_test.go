package consequence

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestCountEnded(t *testing.T) {
	for want, ended := range map[string]bus.Credentials{
		"":         {Keys: make([]bus.UserInfo, 1)},
		"1 invite": {Invites: make([]bus.InviteInfo, 1)},
		"2 login tokens, 1 workload login and 1 read token": {
			Tokens: make([]bus.LoginTokenInfo, 2), Workloads: make([]bus.WorkloadInfo, 1), Hooks: make([]bus.HookInfo, 1),
		},
	} {
		if got := CountEnded(ended); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestLockoutListsEachAccountWithoutAToken(t *testing.T) {
	token := func(account bus.AppAccount, name string, createdAt int64, ended bus.TokenEnd) bus.LoginTokenInfo {
		return bus.LoginTokenInfo{Handle: "seed", Account: account, Name: name, CreatedAt: time.Unix(createdAt, 0), Ended: ended}
	}
	current := bus.UserAccess{User: bus.UserInfo{Handle: "seed", Machine: true}, Tokens: []bus.LoginTokenInfo{
		token("shop", "older", 1, bus.TokenInterrupted),
		token("shop", "newer", 4, bus.TokenInterrupted),
		token("stats", "only", 2, bus.TokenInterrupted),
		token("ci", "replaced", 3, bus.TokenInterrupted),
		token("ci", "replacement", 5, ""),
		token("lab", "unwanted", 6, bus.TokenRevoked),
	}}

	var commands []string
	for _, note := range DescribeLockout(current) {
		commands = append(commands, note.Command)
	}
	const want = "unibusctl token create --user seed --account shop --name newer --expires never\n" +
		"unibusctl token create --user seed --account stats --name only --expires never"
	if got := strings.Join(commands, "\n"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}

	current.User.Machine = false
	if notes := DescribeLockout(current); len(notes) != 1 || notes[0].Command != "" {
		t.Errorf("an admin can't create a person's tokens, but the notes are %v", notes)
	}
}

func TestLockoutNamesAnExpiry(t *testing.T) {
	if notes := DescribeLockout(bus.UserAccess{}); notes != nil {
		t.Errorf("a user without tokens gets %v", notes)
	}
	notes := DescribeLockout(bus.UserAccess{User: bus.UserInfo{Handle: "bob", Expired: true}})
	if len(notes) != 1 || !strings.Contains(notes[0].Text, "still can't log in") {
		t.Errorf("an expired user gets %v", notes)
	}
}
