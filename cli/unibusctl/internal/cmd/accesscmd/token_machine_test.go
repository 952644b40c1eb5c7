package accesscmd

import (
	"context"
	"crypto/rand"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
)

// Following the hint after a failed grant must not give the machine more access than was requested.
func TestUnfinishedTokenMachineKeepsItsLimits(t *testing.T) {
	responses, err := bus.ParseResponses("1/2m")
	if err != nil {
		t.Fatal(err)
	}
	for flags, rights := range map[string]permissionFlagSet{
		"--read-only --preset read-bucket:carts":        {readOnly: true, presets: []bus.Preset{"read-bucket:carts"}},
		"--allow-responses 1/2m --deny-subscribe 'a.>'": {responses: responses, subscribe: bus.SubjectPatterns{Deny: []string{"a.>"}}},
	} {
		m := machineAccess{username: "ci", accounts: []bus.AppAccount{"shop"}, permissionFlags: rights.commandLine()}
		s := machineSetup{machineAccess: m, disablesKey: true}
		want := "unibusctl user set ci --machine --no-key; unibusctl account grant shop ci " + flags +
			"; then repeat the command without the permission flags"
		if got := string(s.finishTokenMachineHint()); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// newMachineBackend is a fake backend that has the account shop and no machine users, and that accepts every change.
type newMachineBackend struct{ *stepRecorder }

func (newMachineBackend) Me(context.Context) (bus.UserDetail, error) {
	return bus.UserDetail{Role: bus.Admin}, nil
}

func (newMachineBackend) User(context.Context, string) (bus.UserDetail, error) {
	return bus.UserDetail{}, bus.E(bus.NotFound, "no such user")
}

func (newMachineBackend) AppAccounts(context.Context, bus.AppAccountQuery) (bus.AppAccountList, error) {
	return bus.AppAccountList{Accounts: []bus.AppAccountInfo{{Name: "shop", Declared: true}}}, nil
}

func (newMachineBackend) CheckMachineSetup(context.Context, bus.MachineSetup) error { return nil }

func (b newMachineBackend) GrantAccount(context.Context, bus.AppAccount, string, bus.GrantChange) (bus.Change, error) {
	return b.step("grant")
}

// The message about a new machine user names the kind of access that the permission flags give.
func TestNewTokenMachineReportsItsAccess(t *testing.T) {
	onlyOrders := bus.SubjectPatterns{Allow: []string{"orders.>"}}
	for name, c := range map[string]struct {
		flags permissionFlagSet
		want  string
	}{
		"no flags":            {permissionFlagSet{}, "full"},
		"full":                {permissionFlagSet{full: true}, "full"},
		"full with a pattern": {permissionFlagSet{full: true, publish: onlyOrders}, "limited"},
		"a pattern":           {permissionFlagSet{publish: onlyOrders}, "limited"},
		"subscribe-only":      {permissionFlagSet{subscribeOnly: true}, "limited"},
		"read-only":           {permissionFlagSet{readOnly: true}, "read-only"},
	} {
		t.Run(name, func(t *testing.T) {
			a, _, stderr := cmdtest.NewApp()
			a.Rand = rand.Reader
			a.Clock = time.Now
			m := machineAccess{username: "ci", accounts: []bus.AppAccount{"shop"}}
			if err := m.applyPermissionFlags(nil /* topics */, &c.flags); err != nil {
				t.Fatal(err)
			}

			backend := newMachineBackend{&stepRecorder{failAt: -1}}
			if err := addTokenMachine(t.Context(), a, backend, m); err != nil {
				t.Fatal(err)
			}
			if want := "with " + c.want + " access"; !strings.Contains(stderr.String(), want) {
				t.Errorf("got %q, want %q", stderr, want)
			}
		})
	}
}
