package sso

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// checkJoin checks that one pasted command takes a new user from an invite to a working nats
// CLI.
func checkJoin(t *testing.T, w *team.World) {
	w.WriteAdminSeed(w.Admin)
	w.WaitHealthy(30 * time.Second)
	j := &joinSuite{NATSCLI: team.NewNATSCLI(w)}
	t.Run("one command", j.checkOneCommand)
	t.Run("own handle", j.checkOwnHandle)
	t.Run("refused", j.checkRefused)
	t.Run("by CA file", j.checkCAFile)
	t.Run("a new shell", j.checkNewShell)
}

// joinSuite are users who know nothing about the cluster except the command of their
// invite.
type joinSuite struct{ *team.NATSCLI }

// createInvite creates an invite as the admin. It returns the arguments of the join
// command.
func (j *joinSuite) createInvite(t *testing.T, args ...string) (bus.InviteCreated, []string) {
	t.Helper()
	r := j.World.CLI(append([]string{"invite", "create", "--json"}, args...)...)
	var made struct {
		Invite bus.InviteCreated
		Join   string
	}
	if err := json.Unmarshal([]byte(r.Stdout), &made); err != nil || r.Code != 0 {
		t.Fatalf("invite create: exit %d: %s%s (%v)", r.Code, r.Stdout, r.Stderr, err)
	}
	words := strings.Fields(made.Join)
	if len(words) < 4 || words[0] != "unibusctl" {
		t.Fatalf("the command is %q", made.Join)
	}
	return made.Invite, words[1:]
}

// run runs unibusctl without any settings of the cluster.
func (j *joinSuite) run(args ...string) cluster.Result {
	bare := map[string]string{"XDG_CONFIG_HOME": j.Config["XDG_CONFIG_HOME"]}
	for k := range j.World.CLIEnv("") {
		bare[k] = ""
	}
	return j.World.CLIEnvironment(bare, nil, args...)
}

func (j *joinSuite) checkOneCommand(t *testing.T) {
	_, command := j.createInvite(t, "--handle", "ben", "--room", "ops:writer", "--room", "dev:reader")
	seed := filepath.Join(t.TempDir(), "ben.nk")
	r := j.run(append(command, "--out", seed)...)
	if r.Code != 0 || !strings.Contains(r.Stdout, "ben, member, who is now connected to n") ||
		!strings.Contains(r.Stderr, "the stock nats CLI works: nats --context unibus-ben pub room.ops.U") {
		t.Fatalf("join: exit %d:\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	info, err := os.Stat(seed)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the key: %v %v", info, err)
	}
	_, example, _ := strings.Cut(strings.TrimSpace(r.Stderr), "the stock nats CLI works: nats ")
	words := strings.Fields(strings.ReplaceAll(example, "'hi all'", "hello"))
	j.Must(words...)
	checkDelivery(t, j.NATSCLI, "unibus-ben", "room.ops.>", "unibus-ben", words[3], "from the newcomer")
	j.WantDenied(publishViolation, "--context", "unibus-ben", "pub",
		strings.Replace(words[3], "room.ops.", "room.dev.", 1), "a reader does not speak")

	again := j.run(append(command, "--out", seed, "--json")...)
	var joined struct {
		Change bus.Change
		User   bus.UserDetail
		CA     string
	}
	if err := json.Unmarshal([]byte(again.Stdout), &joined); err != nil ||
		again.Code != 0 || !joined.Change.Already || joined.User.Handle != "ben" {
		t.Errorf("joined again: exit %d: %s%s (%v)", again.Code, again.Stdout, again.Stderr, err)
	}
	want, err := os.ReadFile(j.World.CA())
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(joined.CA); err != nil || string(got) != string(want) {
		t.Errorf("the CA that was fetched is another one (%v)", err)
	}
	thief := &joinSuite{team.NewNATSCLI(j.World)}
	if r := thief.run(command...); r.Code != 1 || !strings.Contains(r.Stderr, "the invite is not accepted") {
		t.Errorf("the same invite with another key: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := j.World.CLI("audit", "list", "--action", "invite.*"); r.Code != 0 ||
		!strings.Contains(r.Stdout, "invite.redeem") || strings.Contains(r.Stdout, command[2]) {
		t.Errorf("the audit of it: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
}

// checkOwnHandle joins with an invite that leaves the name to the user, whose first two
// attempts fail. The API of one node is down meanwhile.
func (j *joinSuite) checkOwnHandle(t *testing.T) {
	_, command := j.createInvite(t, "--role", "admin")
	j.World.Kill(1, cluster.Membership)
	defer func() {
		j.World.StartNode(1, cluster.Membership)
		j.World.WaitHealthy(30 * time.Second)
	}()
	command = append(command, "--out", filepath.Join(t.TempDir(), "key.nk"))
	for _, s := range []struct {
		code  int
		words string
		args  []string
	}{
		{1, "--handle NAME", nil},
		{1, "is taken by", []string{"--handle", "admin"}},
		{0, "carla, admin, who is now connected", []string{"--handle", "carla", "--name", "carla", "--select"}},
	} {
		r := j.run(append(command[:len(command):len(command)], s.args...)...)
		if r.Code != s.code || !strings.Contains(r.Stdout+r.Stderr, s.words) {
			t.Errorf("join %v: exit %d, want %d and %q: %s%s", s.args, r.Code, s.code, s.words, r.Stdout, r.Stderr)
		}
	}
	id := command[len(command)-1]
	if r := j.World.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": id}, nil, "user", "list", "--names"); r.Code != 0 ||
		!strings.Contains(r.Stdout, "carla") {
		t.Errorf("the new admin: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if out := j.Must("context", "ls"); !strings.Contains(out, "carla") {
		t.Errorf("no context carla: %s", out)
	}
}

// checkRefused checks that a bad invite, or a server with another CA, leads to no key, no
// user and no context.
func (j *joinSuite) checkRefused(t *testing.T) {
	invite, command := j.createInvite(t, "--handle", "mallory")
	wrong := append([]string{}, command...)
	for i := range wrong {
		if wrong[i] == "--ca-pin" {
			wrong[i+1] = strings.Repeat("0", 64)
		}
	}
	seed := filepath.Join(t.TempDir(), "m.nk")
	if r := j.run(append(wrong, "--out", seed)...); r.Code != 1 || !strings.Contains(r.Stderr, "does not show a CA with the fingerprint") {
		t.Errorf("another CA: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if _, err := os.Stat(seed); err == nil {
		t.Error("there is a key for a cluster that is not the one that is meant")
	}
	guessed := append([]string{}, command...)
	guessed[2] = "ubi_" + invite.ID + "_" + strings.Repeat("a", 32)
	if r := j.run(append(guessed, "--out", seed)...); r.Code != 1 || !strings.Contains(r.Stderr, "the invite is not accepted") {
		t.Errorf("a guessed secret: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := j.World.CLI("invite", "withdraw", invite.ID, "--yes"); r.Code != 0 {
		t.Fatalf("withdraw: exit %d: %s", r.Code, r.Stderr)
	}
	if r := j.run(append(command, "--out", seed)...); r.Code != 1 || !strings.Contains(r.Stderr, "the invite is not accepted") {
		t.Errorf("withdrawn: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := j.World.CLI("user", "show", "mallory"); r.Code != 1 || !strings.Contains(r.Stderr, "no user mallory") {
		t.Errorf("the user: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if out := j.Must("context", "ls"); strings.Contains(out, "mallory") {
		t.Errorf("there is a context: %s", out)
	}
}

// checkCAFile joins with the file of the CA instead of its fingerprint, and with an invite
// that was made with --direct. Joining must work even if no context for the nats CLI
// can be written.
func (j *joinSuite) checkCAFile(t *testing.T) {
	r := j.World.CLI("--direct", "invite", "create", "--handle", "frida")
	words := strings.Fields(r.Stdout)
	if r.Code != 0 || len(words) < 4 || words[1] != "join" || !strings.Contains(r.Stderr, "the newcomer runs") {
		t.Fatalf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	seed, frida := filepath.Join(t.TempDir(), "frida.nk"), &joinSuite{team.NewNATSCLI(j.World)}
	config := frida.Config["XDG_CONFIG_HOME"]
	if err := errors.Join(os.MkdirAll(config, 0o700), os.WriteFile(filepath.Join(config, "nats"), nil, 0o600)); err != nil { // a file where a directory is needed
		t.Fatal(err)
	}
	r = frida.run("join", words[2], words[3], "--ca", j.World.CA(), "--out", seed, "--nats-url", j.World.URLs(j.World.NATSURL))
	if r.Code != 0 || !strings.Contains(r.Stdout, "frida, member, who is now connected") || !strings.Contains(r.Stderr, "gets no context") {
		t.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := frida.run("join", words[2], words[3], "--out", seed); r.Code != 2 || !strings.Contains(r.Stderr, "--ca-pin") {
		t.Errorf("without a CA: exit %d: %s", r.Code, r.Stderr)
	}
}

// checkNewShell pastes the join command into a shell without any settings. Afterwards a new
// shell can use unibusctl, the nats CLI and a Go program.
func (j *joinSuite) checkNewShell(t *testing.T) {
	_, command := j.createInvite(t, "--handle", "gina", "--room", "ops:writer")
	home, empty := t.TempDir(), t.TempDir()
	env := map[string]string{
		"PATH": j.World.Bin + ":" + filepath.Dir(j.Bin) + ":" + os.Getenv("PATH"), "HOME": home,
		"XDG_CONFIG_HOME": filepath.Join(home, ".config"), // otherwise the nats CLI uses the home of the user who runs the tests
	}
	shell := func(line string) string {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", line)
		cmd.Dir = empty
		for k, v := range env {
			cmd.Env = append(cmd.Env, k+"="+v)
		}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v: %s", line, err, out)
		}
		return string(out)
	}
	getenv := func(name string) string { return env[name] }
	of := sdk.Profile{Name: "gina", Dir: filepath.Join(home, ".config/unibus/gina"), CA: "ca.crt", Identity: "other.nk"}
	if err := of.Save(); err != nil { // a profile of the same name for another cluster
		t.Fatal(err)
	}

	began := time.Now()
	shell("unibusctl " + strings.Join(command, " "))
	shell("unibusctl room pub ops hi")
	t.Logf("from an invite to a message in a room: %s", time.Since(began).Round(time.Millisecond))

	if out := shell("unibusctl whoami && unibusctl room list"); !strings.Contains(out, "gina") || !strings.Contains(out, "ops") {
		t.Errorf("who and where: %s", out)
	}
	if out := shell("unibusctl profile list"); (!strings.Contains(out, "* gina-127-0-0-1-") &&
		!strings.Contains(out, "*  gina-127-0-0-1-")) || !strings.Contains(out, "other.nk") {
		t.Errorf("the profiles of two clusters:\n%s", out)
	}
	cfg, err := sdk.Environment(getenv)
	if err != nil {
		t.Fatal(err)
	}
	defer cfg.API.Close()
	conn, err := sdk.Dial(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	room, err := conn.Room(t.Context(), "ops")
	if err != nil {
		t.Fatal(err)
	}
	received := make(chan string, 9)
	if _, err := room.Subscribe(t.Context(), sdk.SubscribeOptions{}, func(m sdk.Message) { received <- string(m.Data) }); err != nil {
		t.Fatal(err)
	}
	shell("unibusctl room pub ops one && nats pub room.ops." + cfg.Identity.Key().NKey() + ".x two")
	for _, want := range []string{"one", "two"} {
		select {
		case got := <-received:
			if got != want {
				t.Errorf("the program heard %q, not %q", got, want)
			}
		case <-time.After(cluster.Patience):
			t.Fatalf("the program did not hear %q", want)
		}
	}
	if left, err := os.ReadDir(empty); err != nil || len(left) > 0 {
		t.Errorf("where the line was pasted there is now %v (%v)", left, err)
	}

	// A key that is passed as a file descriptor works even where nobody can write
	// files, not even root.
	given := "unibusctl --identity /dev/fd/3 room %s 3<'" + filepath.Join(home, ".config/unibus/"+profileOf(t, getenv)+"/identity.nk") + "'"
	shell(fmt.Sprintf(given, "pub ops hi"))
	shell(fmt.Sprintf(given, "create sealed --encrypted"))
	if out := shell(fmt.Sprintf(given, "rekey sealed") + " || true"); !strings.Contains(out, "UNIBUS_TRUST") {
		t.Errorf("an encrypted room without a place to remember: %s", out)
	}
	env["UNIBUS_TRUST"] = filepath.Join(home, "trust")
	shell(fmt.Sprintf(given, "rekey sealed"))
	shell(fmt.Sprintf(given, "pub sealed secret"))
}

func profileOf(t *testing.T, getenv func(string) string) string {
	p, err := sdk.OpenProfile(getenv, "")
	if err != nil || p.Name == "" {
		t.Fatalf("no profile: %v", err)
	}
	return p.Name
}

// waitForSubscriber waits until a client has subscribed to a plain room, which keeps no message for those who come late.
func waitForSubscriber(t *testing.T, w *team.World, room bus.RoomID) {
	t.Helper()
	cluster.WaitReady(t, time.Minute, "a subscriber of room "+string(room), func() error {
		for _, i := range w.Nodes() {
			body, err := w.Monitor(t.Context(), i, "/connz?subs=1")
			if err != nil || strings.Contains(string(body), `"room.`+string(room)+".") {
				return err
			}
		}
		return errors.New("there is none")
	})
}
