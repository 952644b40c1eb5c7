package grants

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Fleets survive what happens to real machines: they are cloned, rebuilt and oddly named, and their invites end.
func TestFleetsOfRealMachines(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newFleetWorld(t, cluster.Options{Long: true})
	t.Run("clone", w.checkClone)
	t.Run("ended invite", w.checkEndedInvite)
	t.Run("renewed invite", w.checkRenewedInvite)
	t.Run("senders", w.checkSendersHaveHandles)
}

// join runs the printed command of an invite on a host that has only the directory profile.
func (w fleetWorld) join(t *testing.T, code int, words string, command []string, profile string, args ...string) {
	t.Helper()
	bare := map[string]string{"HOME": "", "XDG_CONFIG_HOME": t.TempDir()}
	for k := range w.CLIEnv("") {
		bare[k] = ""
	}
	r := w.In(t).CLIEnvironment(bare, nil, slices.Concat(command, args, []string{"--profile", profile})...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Fatalf("join %s: exit %d, want %d and %q:\n%s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
	}
}

func (w fleetWorld) checkClone(t *testing.T) {
	_, command := w.createInvite(t, "vm-", 2)
	original, clone := t.TempDir(), filepath.Join(t.TempDir(), "profile")
	for range 2 {
		w.join(t, 0, "as vm-1-fra-example-org,", command, original, "--handle", "VM-1.fra.example.org")
	}
	if err := os.CopyFS(clone, os.DirFS(original)); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(filepath.Join(clone, "identity.nk"), 0o600); err != nil {
		t.Fatal(err)
	}
	w.join(t, 1, "if this machine is a clone", command, clone, "--handle", "vm-2")
	if err := os.RemoveAll(clone); err != nil {
		t.Fatal(err)
	}
	w.join(t, 0, "as vm-2,", command, clone, "--handle", "vm-2")
}

// A profile that was refused takes another invite. One that has joined does not, and keeps working.
func (w fleetWorld) checkEndedInvite(t *testing.T) {
	ended, endedCommand := w.createInvite(t, "late-", 2)
	w.want(t, 0, "", "invite", "withdraw", ended.ID, "--yes")
	_, command := w.createInvite(t, "late-", 2)
	profile := t.TempDir()
	w.join(t, 1, "not accepted", endedCommand, profile, "--handle", "late-1")
	w.join(t, 0, "as late-1,", command, profile, "--handle", "late-1")
	w.join(t, 1, "is there already", endedCommand, profile, "--handle", "late-1")
	w.join(t, 0, "as late-1,", command, profile, "--handle", "late-1")
}

// renew gives an invite a new token. flags are global ones.
func (w fleetWorld) renew(t *testing.T, id string, flags ...string) bus.InviteCreated {
	t.Helper()
	var made struct{ Invite bus.InviteCreated }
	if err := json.Unmarshal([]byte(w.want(t, 0, "", append(flags, "invite", "renew", id, "--json", "--yes")...).Stdout), &made); err != nil {
		t.Fatal(err)
	}
	return made.Invite
}

// Only its own invite rebuilds a host, and does so with a new token after it has ended.
func (w fleetWorld) checkRenewedInvite(t *testing.T) {
	invite, _ := w.createInvite(t, "db-", 1, "--reclaim-after", "10s")
	old := w.enrol(t, invite, "db-1")
	w.want(t, 0, "", "invite", "withdraw", invite.ID, "--yes")
	_, other := w.createInvite(t, "db-", 1, "--reclaim-after", "10s")
	w.join(t, 1, "unibusctl invite renew", other, t.TempDir(), "--handle", "db-1")

	replaced := w.renew(t, invite.ID, "--direct")
	rebuilt := w.enrol(t, w.renew(t, invite.ID), "db-1")
	w.In(t).WantLoginResult(team.LoginAccepted, rebuilt)
	w.In(t).WantLoginResult(team.LoginDenied, old)
	for _, token := range []string{invite.Token, replaced.Token} {
		if _, err := w.SDK(t, team.NewPerson(t, "thief")).Enroll(t.Context(), token, "db-1"); bus.CodeOf(err) != bus.Unauthenticated {
			t.Errorf("an old token: %v", err)
		}
	}
	w.waitForAudit(t, "invite "+invite.ID+" for 24h", "--action", "invite.renew", "--result", "ok")
}

// Programs get the handle of each of many new hosts, and a command also that of a host that has left since.
func (w fleetWorld) checkSendersHaveHandles(t *testing.T) {
	const hosts = 12
	in, file := w.In(t), filepath.Join(t.TempDir(), "senders")
	w.want(t, 0, "", "room", "create", "reports", "--durable", "--max-bytes", "2MiB")
	invite, _ := w.createInvite(t, "node-", hosts+1, "--room", "reports")
	report := func(handle string) {
		w.want(t, 0, "", "pub", "reports", "up", "--identity", w.enrol(t, invite, handle).SeedFile(t))
	}
	report("node-0")
	w.want(t, 0, "", "room", "remove", "reports", "node-0", "--yes")

	var printed cluster.Buffer
	follow := []string{"sub", "reports", "--from", "start", "--follow", "--count", fmt.Sprint(hosts + 1)}
	printer := in.CLICommand(nil, append(slices.Clip(follow), "--json")...)
	printer.Stdout = &printed
	runner := in.CLICommand(map[string]string{"OUT": file}, append(slices.Clip(follow), "--exec", `echo "$UNIBUS_SENDER" >>"$OUT"`)...)
	for _, program := range []*exec.Cmd{printer, runner} {
		if err := program.Start(); err != nil {
			t.Fatal(err)
		}
	}
	want := []string{"node-0"}
	for n := 1; n <= hosts; n++ {
		want = append(want, fmt.Sprint("node-", n))
		report(want[n])
	}
	if err := errors.Join(printer.Wait(), runner.Wait()); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(file); err != nil || !slices.Equal(strings.Fields(string(got)), want) {
		t.Errorf("UNIBUS_SENDER was %q: %v", got, err)
	}
	if got := strings.Count(printed.String(), `"handle":"node-`); got != hosts {
		t.Errorf("%d of %d members have their handle:\n%s", got, hosts, printed.String())
	}
}
