package accesscmd

import (
	"context"
	"errors"
	"slices"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// stepRecorder fails at one chosen change. A real cluster cannot be made to do that.
type stepRecorder struct {
	cmdutil.Backend
	steps  []string
	failAt int
}

func (r *stepRecorder) step(name string) (bus.Change, error) {
	if len(r.steps) == r.failAt {
		return bus.Change{}, bus.E(bus.Unavailable, "no quorum")
	}
	r.steps = append(r.steps, name)
	return bus.Change{Verified: true}, nil
}

func (r *stepRecorder) AddUser(_ context.Context, _ bus.UserKey, _ bus.Handle, role bus.Role) (bus.Change, error) {
	return r.step("add " + string(role))
}

func (r *stepRecorder) PatchUser(_ context.Context, _ string, p bus.UserPatch) (bus.Change, error) {
	if p.Role != nil {
		return r.step("make " + string(*p.Role))
	}
	return r.step("mark")
}

func (r *stepRecorder) AdmitMember(context.Context, bus.RoomID, string, bus.MemberGrant) (bus.Change, error) {
	return r.step("admit")
}

// A machine gets the role admin in the last step, and each failure before that step says how to go on.
func TestUnfinishedMachineIsNoAdmin(t *testing.T) {
	steps := []string{"add member", "mark", "admit", "make admin"}
	for failAt, hint := range []string{
		"run the command again. If it reports that user ci already exists, first run: unibusctl user set ci --machine",
		"unibusctl user set ci --machine; then repeat the command with --replace",
		"repeat the command with --replace",
		"repeat the command with --replace",
		"",
	} {
		a, _, _ := cmdtest.NewApp()
		r := &stepRecorder{failAt: failAt}
		s := machineSetup{backend: r, username: "ci", role: bus.Admin, rooms: []bus.InvitedRoom{{Room: "ops"}}}
		got := ""
		if e, ok := errors.AsType[*bus.Error](s.run(t.Context(), a, nil)); ok {
			got = e.Hint
		}
		if got != hint || !slices.Equal(r.steps, steps[:failAt]) {
			t.Errorf("after %q the hint is %q", r.steps, got)
		}
	}
}
