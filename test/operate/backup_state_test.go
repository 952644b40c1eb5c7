package operate

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/rescue"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const uncopiedMetric = "unibus_backup_uncopied_change_age_seconds"

// TestStateBackup loses a whole site, and restores last night's backup with the newest state backup,
// which a plain command has stored. The subtests depend on each other.
func TestStateBackup(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := newBackupSite(t, cluster.Options{Long: true, Lease: cluster.ShortLease})
	s.populate(t)
	for _, step := range []struct {
		name string
		test func(*testing.T)
	}{
		{"quiet until it is set up", s.checkNotConfigured},
		{"routine writes are no changes", s.checkRoutineWrites},
		{"an older file is refused", s.checkOlderRefused},
		{"a failing command raises the metric", s.checkFailingCommand},
		{"a new room key is a change", s.checkNewRoomKey},
		{"a dead node", s.checkDeadNode},
		{"restore", s.restore},
		{"merge names wider access", s.checkMergeWarns},
	} {
		if !t.Run(step.name, step.test) {
			t.FailNow()
		}
	}
}

// backupSite is a cluster whose nodes run the command line of unibus-backup-state.service.
type backupSite struct {
	*world
	dir, offsite         string
	key, nightly, signer string
	command              string            // COMMAND of backup-state.env
	env                  map[string]string // the rest of that file
	program              string            // unibusctl of the unit; empty: that of the cluster

	unchanged, revoked, suspended, demoted, removed, newUser *team.Person
}

func newBackupSite(t *testing.T, o cluster.Options) *backupSite {
	t.Helper()
	w := newWorld(t, o)
	w.WriteAdminSeed(w.Admin)
	s := &backupSite{world: w, dir: t.TempDir(), offsite: t.TempDir(), signer: team.PublicKey(t, w.Seed("membership-ctrl"))}
	s.key, s.nightly = filepath.Join(s.dir, "backup.key"), filepath.Join(s.dir, "nightly.backup")
	s.command = fmt.Sprintf(`cat >'%s'/"$UNIBUS_BACKUP_NAME"`, s.offsite)
	s.env = map[string]string{"TMPDIR": filepath.Join(s.dir, "missing")} // like a full disk, it takes no file
	s.want(t, 0, "recipients", "backup", "key", "--out", s.key)
	return s
}

// want runs unibusctl, and expects an exit code and some words.
func (s *backupSite) want(t *testing.T, code int, words string, args ...string) cluster.Result {
	t.Helper()
	r := team.RetryCommand(func() cluster.Result { return s.In(t).CLI(args...) })
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Fatalf("unibusctl %s: exit %d, want %d and %q:\n%s%s", strings.Join(args, " "), r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r
}

// runUnit runs ExecStart= of the unit as systemd would on a node, without the ops seed.
func (s *backupSite) runUnit(t *testing.T, node int, command string, more ...string) cluster.Result {
	t.Helper()
	unit := strings.ReplaceAll(cluster.ReadRepositoryFile(t, "deploy/systemd/unibus-backup-state.service"), "\\\n", " ")
	state := filepath.Join(s.dir, "state"+strconv.Itoa(node))
	if err := os.MkdirAll(state, 0o700); err != nil {
		t.Fatal(err)
	}
	expand := strings.NewReplacer("${CREDENTIALS_DIRECTORY}", filepath.Join(s.Etc(node), "creds"), "${STATE_DIRECTORY}", state,
		"${COMMAND}", command, "/etc/unibus/backup.recipients", s.key+".pub")
	args := strings.Fields(regexp.MustCompile(`(?m)^ExecStart=/usr/bin/unibusctl (.*)`).FindStringSubmatch(unit)[1])
	for i := range args {
		args[i] = expand.Replace(args[i])
	}
	env := map[string]string{"UNIBUS_OPS_SEED": "", "UNIBUS_IDENTITY": ""}
	maps.Copy(env, s.env)
	cmd := s.In(t).CLICommand(env, append(args, more...)...)
	cmd.Path = cmp.Or(s.program, cmd.Path)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	return cluster.Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
}

// runTimer runs the unit until it succeeds, as the timer does, and expects that it copies or not.
func (s *backupSite) runTimer(t *testing.T, node int, copies bool) (r cluster.Result) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, "the unit to succeed", func() error {
		if r = s.runUnit(t, node, s.command); r.Code != 0 {
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		return nil
	})
	if strings.HasPrefix(r.Stdout, "copied unibus-") != copies {
		t.Fatalf("n%d should copy: %v, and prints %q", node, copies, r.Stdout+r.Stderr)
	}
	return r
}

// newestBackup returns the state backup that an operator would pick: the last one by name.
func (s *backupSite) newestBackup(t *testing.T) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(s.offsite, "*.state"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no state backup: %v", err)
	}
	return slices.Max(files)
}

func (s *backupSite) publish(t *testing.T, room string, lines ...string) {
	t.Helper()
	if r := s.In(t).CLIEnvironment(nil, strings.NewReader(strings.Join(lines, "\n")+"\n"), "room", "pub", room, "-"); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
}

// populate creates what last night's backup holds.
func (s *backupSite) populate(t *testing.T) {
	s.unchanged, s.revoked, s.suspended = s.AddUser("stays"), s.AddUser("revoked"), s.AddUser("suspended")
	s.demoted, s.removed = s.AddUser("demoted"), s.AddUser("removed")
	s.want(t, 0, "", "user", "set", "demoted", "--role", "admin", "--yes")
	for _, room := range []string{"ops", "short", "purged"} {
		s.want(t, 0, "", "room", "create", room, "--durable")
		s.publish(t, room, "first", "a password", "third")
	}
	s.want(t, 0, "", "room", "create", "grown")
	s.want(t, 0, "", "room", "create", "vault", "--durable", "--encrypted")
	s.publish(t, "vault", "sealed yesterday")
	s.Join("ops", s.unchanged, bus.Writer)
	s.Join("ops", s.removed, bus.Writer)
}

func (s *backupSite) backUpNightly(t *testing.T) {
	t.Helper()
	s.want(t, 0, "wrote", "backup", "create", "--membership-seed",
		s.Seed("membership-ctrl"), "--out", s.nightly, "--recipients-file", s.key+".pub")
}

// changeAccess makes the changes of the day after the nightly backup.
func (s *backupSite) changeAccess(t *testing.T) {
	t.Helper()
	s.newUser = s.In(t).AddUser("newcomer")
	for _, args := range []string{
		"user revoke revoked", "user suspend suspended", "user set demoted --role member", "room remove ops removed",
		"room hide ops 2", "room set short --max-messages 1", "room archive purged --messages purge",
		"room set grown --durable", "room create fresh --durable",
	} {
		s.want(t, 0, "", append(strings.Fields(args), "--yes")...)
	}
}

func (s *backupSite) checkNotConfigured(t *testing.T) {
	r := s.In(t).CLI("doctor")
	if !strings.Contains(r.Stderr, "recommended: set up state backups") || strings.Contains(r.Stdout, "backup.state") {
		t.Errorf("doctor: %s%s", r.Stdout, r.Stderr)
	}
	if _, text, err := cluster.Get(t.Context(), s.AdminURL(1, cluster.Membership)+"/metrics"); err != nil ||
		strings.Contains(text, uncopiedMetric) {
		t.Errorf("the metric is there without state backups: %v", err)
	}
	if r := s.runUnit(t, 1, ""); r.Code != 2 {
		t.Errorf("without COMMAND: exit %d: %s", r.Code, r.Stderr)
	}
}

func (s *backupSite) checkRoutineWrites(t *testing.T) {
	s.runTimer(t, 1, true)
	s.runTimer(t, 1, false)
	s.backUpNightly(t)
	s.want(t, 0, "already", "user", "resume", "stays", "--yes")
	if r := s.In(t).CLI("doctor"); !regexp.MustCompile(`(?m)^OK .*backup.state +every change is in unibus-`).MatchString(r.Stdout) ||
		strings.Contains(r.Stderr, "recommended") {
		t.Errorf("doctor: %s%s", r.Stdout, r.Stderr)
	}
	s.runTimer(t, 2, false)
	s.runTimer(t, 3, false)
}

func (s *backupSite) restoreArgs(state string, more ...string) []string {
	return append([]string{"--direct", "restore", s.nightly, "--state-backup", state, "--signer", s.signer, "--age-identity", s.key, "--yes"}, more...)
}

func (s *backupSite) checkOlderRefused(t *testing.T) {
	s.want(t, 1, "is older than the backup", s.restoreArgs(s.newestBackup(t), "--merge")...)
	s.want(t, 2, "--state-backup is empty", s.restoreArgs("", "--merge")...)
	s.want(t, 1, "signed by", s.restoreArgs(s.newestBackup(t), "--merge", "--state-signer", s.unchanged.Key().NKey())...)
}

func (s *backupSite) waitUncopied(t *testing.T, want bool) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, fmt.Sprint("the metric to show an uncopied change: ", want), func() error {
		if age := s.In(t).Metric(cluster.Membership, uncopiedMetric); (age > 0) != want {
			return fmt.Errorf("the ages of all nodes add up to %v", age)
		}
		return nil
	})
}

func (s *backupSite) checkFailingCommand(t *testing.T) {
	s.changeAccess(t)
	s.waitUncopied(t, true) // although no timer has run
	if r := s.runUnit(t, 1, "echo the bucket is full >&2; exit 7"); r.Code != 3 ||
		!strings.Contains(r.Stderr, "exit status 7: the bucket is full") {
		t.Errorf("exit %d: %s", r.Code, r.Stderr)
	}
	if r := s.In(t).CLI("doctor"); !strings.Contains(r.Stdout, "the oldest change that is not copied") {
		t.Errorf("doctor: %s", r.Stdout)
	}
	s.runTimer(t, 2, true)
	s.runTimer(t, 1, false)
	s.waitUncopied(t, false)
}

func (s *backupSite) checkNewRoomKey(t *testing.T) {
	s.want(t, 0, "", "room", "rekey", "vault", "--force")
	s.runTimer(t, 3, true)
	s.runTimer(t, 3, false)
}

func (s *backupSite) checkDeadNode(t *testing.T) {
	s.want(t, 0, "", "room", "set", "ops", "--description", "the last change")
	s.In(t).Kill(3)
	s.runTimer(t, 1, true)
}

// loseSite replaces the cluster by an empty one with the same keys.
func (s *backupSite) loseSite(t *testing.T) {
	t.Helper()
	c := s.In(t)
	for _, i := range c.Nodes() {
		if c.Alive(i) {
			c.Kill(i)
		}
		if err := os.RemoveAll(filepath.Join(c.NodeDir(i), "state")); err != nil {
			t.Fatal(err)
		}
	}
	for _, i := range c.Nodes() {
		c.StartNode(i)
	}
	c.WaitHealthy(90 * time.Second)
}

func (s *backupSite) restore(t *testing.T) {
	exported := filepath.Join(s.dir, "audit.jsonl")
	s.want(t, 0, "", "audit", "export", "--once", exported)
	tail := s.tailAudit(t)
	s.loseSite(t)
	s.runTimer(t, 1, false) // the empty cluster must not write the newest file
	state := s.newestBackup(t)
	s.want(t, 0, "room purged: 3 messages skipped", s.restoreArgs(state)...)
	s.want(t, 0, " 0 records written", s.restoreArgs(state)...)
	s.checkRestored(t)
	s.want(t, 0, "the last change", "room", "show", "ops")

	s.runTimer(t, 2, true)
	s.want(t, 1, "from another cluster", s.restoreArgs(s.newestBackup(t), "--merge")...)

	// Whoever follows the audit log gets the new one from its start, and is told why.
	cluster.WaitFor(t, time.Minute, "the export to notice the restore", func() error {
		if r := s.In(t).CLI("audit", "export", "--once", "--quiet", exported); r.Code != 1 ||
			!strings.Contains(r.Stderr, "as after a restore") {
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		return nil
	})
	s.want(t, 0, "", "audit", "export", "--once", exported)
	if text, err := os.ReadFile(exported); err != nil || bytes.Count(text, []byte(`"action":"cluster.restore"`)) != 4 {
		t.Errorf("the export lacks attempt and outcome of both restores: %v", err)
	}
	if r := s.want(t, 1, "a new audit log begins", "audit", "verify", "--signer", s.signer, exported); strings.Contains(r.Stdout, "somebody") {
		t.Errorf("verify accuses somebody: %s", r.Stdout)
	}
	waitForText(t, tail, "as after a restore")
	waitForText(t, tail, "cluster.restore")
}

// tailAudit starts audit tail, and returns the file with its output once that has an entry.
func (s *backupSite) tailAudit(t *testing.T) string {
	t.Helper()
	out, err := os.Create(filepath.Join(s.dir, "tail.log"))
	if err != nil {
		t.Fatal(err)
	}
	env := s.In(t).CLICommand(nil)
	cmd := exec.CommandContext(t.Context(), env.Path, "--direct", "--timeout", "10s", "audit", "tail", "--since", "1h") // it outlasts a command of CLICommand
	cmd.Env, cmd.Stdout, cmd.Stderr = env.Env, out, out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = cmd.Wait(), out.Close() })
	waitForText(t, out.Name(), "room.set")
	return out.Name()
}

func waitForText(t *testing.T, file, words string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, words, func() error {
		if text, err := os.ReadFile(file); err != nil || !bytes.Contains(text, []byte(words)) {
			return fmt.Errorf("%s ends with %s", file, cluster.Tail(file, 3))
		}
		return nil
	})
}

// checkRestored expects the access of today, and the messages of last night.
func (s *backupSite) checkRestored(t *testing.T) {
	t.Helper()
	w := s.In(t)
	w.WaitForLogin(w.Admin, w.Nodes()...)
	w.WantLoginResult(team.LoginAccepted, s.unchanged)
	w.WantLoginResult(team.LoginAccepted, s.newUser)
	w.WantLoginResult(team.LoginDenied, s.revoked)
	s.want(t, 0, `"status": "suspended"`, "user", "show", "suspended", "--json")
	s.want(t, 0, `"role": "member"`, "user", "show", "demoted", "--json")
	for _, c := range []struct {
		who  *team.Person
		room string
		want []string
	}{
		{s.unchanged, "ops", []string{"first", "third"}},
		{s.removed, "ops", nil},
		{w.Admin, "short", []string{"third"}},
		{w.Admin, "purged", nil},
		{w.Admin, "vault", []string{"sealed yesterday"}},
	} {
		as := map[string]string{}
		if c.who != w.Admin {
			as["UNIBUS_IDENTITY"] = c.who.SeedFile(t)
		}
		r := team.RetryCommand(func() cluster.Result { return w.CLIEnvironment(as, nil, "room", "history", c.room) })
		if got := regexp.MustCompile("first|a password|third|sealed yesterday").FindAllString(r.Stdout, -1); !slices.Equal(got, c.want) {
			t.Errorf("room %s shows %q, want %q: %s", c.room, got, c.want, r.Stderr)
		}
	}
	for _, room := range []string{"grown", "fresh", "vault"} {
		s.publish(t, room, "after the restore")
		s.want(t, 0, "after the restore", "room", "history", room)
	}
}

// checkMergeWarns makes the cluster grant what a standby with last night's state would, and merges the
// newer backup into it. Each command that the warning names must work.
func (s *backupSite) checkMergeWarns(t *testing.T) {
	merge := []string{"--direct", "restore", s.newestBackup(t), "--signer", s.signer, "--age-identity", s.key, "--merge", "--yes", "--quiet"}
	for _, args := range []string{"user resume suspended", "user set demoted --role admin", "room add ops removed"} {
		s.want(t, 0, "", append(strings.Fields(args), "--yes")...)
	}
	r := s.want(t, 0, "grants more than the backup in 3 places", merge...)
	if strings.Contains(r.Stdout, "WARNING") {
		t.Errorf("stdout has changed: %s", r.Stdout)
	}
	for _, command := range regexp.MustCompile(`(?m): unibusctl (.*)$`).FindAllStringSubmatch(r.Stderr, -1) {
		s.want(t, 0, "", append(strings.Fields(command[1]), "--yes")...)
	}
	if r := s.want(t, 0, "", merge...); strings.Contains(r.Stderr, "WARNING") {
		t.Errorf("after these commands: %s", r.Stderr)
	}
	s.want(t, 0, "disabled", "--direct", "backup", "state", "--disable")
	if r := s.In(t).CLI("doctor"); !strings.Contains(r.Stderr, "recommended: set up state backups") {
		t.Errorf("doctor after --disable: %s%s", r.Stdout, r.Stderr)
	}
}

// TestStateBackupThroughS3 keeps both files in a real S3 server. The nodes run the unit at the longest
// interval of its timer, one of them dies, and the site is lost six minutes after the changes.
func TestStateBackupThroughS3(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	rclonePath, env := external.Find(t, "rclone", "rclone"), external.S3(t, "offsite")
	rclone := func(args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), rclonePath, args...)
		for name, value := range env {
			cmd.Env = append(cmd.Env, name+"="+value)
		}
		out, err := cmd.Output()
		if exit := new(exec.ExitError); errors.As(err, &exit) {
			err = fmt.Errorf("rclone %v: %s", args, exit.Stderr)
		}
		return string(out), err
	}
	must := func(out string, err error) string {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	s := newBackupSite(t, cluster.Options{Long: true, Lease: cluster.ShortLease})
	s.env, s.command = env, rclonePath+` rcat "offsite:unibus/state/$UNIBUS_BACKUP_NAME"`
	s.populate(t)
	s.backUpNightly(t)
	cluster.WaitFor(t, 2*time.Minute, "the S3 server to take a file", func() error {
		_, err := rclone("moveto", s.nightly, "offsite:unibus/nightly.backup")
		return err
	})
	s.runTimer(t, 1, true)

	s.changeAccess(t)
	changed := time.Now()
	s.Kill(1)
	for minute := range 6 {
		cluster.Wait(t.Context(), time.Until(changed.Add(time.Duration(minute+1)*time.Minute)))
		began := time.Now()
		if r := s.runTimer(t, 2, minute == 0); minute == 0 {
			t.Logf("%s after the changes, in %s: %s",
				time.Since(changed).Round(time.Second), time.Since(began).Round(time.Millisecond), r.Stdout)
		}
		s.runTimer(t, 3, false)
	}
	s.loseSite(t)

	names := strings.Fields(must(rclone("lsf", "offsite:unibus/state")))
	if len(names) != 2 {
		t.Fatalf("the bucket has %q, want one file from before the changes and one from after", names)
	}
	state := filepath.Join(s.dir, "newest.state")
	must(rclone("copyto", "offsite:unibus/state/"+slices.Max(names), state))
	must(rclone("copyto", "offsite:unibus/nightly.backup", s.nightly))
	s.want(t, 0, "read back as they must be", s.restoreArgs(state)...)
	s.checkRestored(t)
}

// TestStateBackupAtLevel7 runs the unit beside the services of the previous release. It must store
// nothing in their cluster, and still copy only what has changed.
func TestStateBackupAtLevel7(t *testing.T) {
	tier.Long(t, tier.Area("upgrades"))
	t.Parallel()
	c := cluster.Start(t,
		cluster.Options{Authcallout: true, Membership: true, Lease: cluster.ShortLease, Bin: cluster.Released(t, "3126b621")})
	s := &backupSite{world: &world{team.Open(t, c)}, dir: t.TempDir(), offsite: t.TempDir(), program: filepath.Join(cluster.Binaries(t), "unibusctl")}
	s.key = filepath.Join(s.dir, "backup.key")
	s.command = fmt.Sprintf(`cat >'%s'/"$UNIBUS_BACKUP_NAME"`, s.offsite)
	s.want(t, 0, "", "backup", "key", "--out", s.key)
	s.want(t, 0, "", "--direct", "bootstrap", "--handle", "admin", "--out", filepath.Join(c.Dir, "admin.nk"))
	if r := s.runTimer(t, 1, true); !strings.Contains(r.Stderr, "level 7") {
		t.Errorf("no word of the missing alert: %q", r.Stderr)
	}
	s.runTimer(t, 1, false)
	s.want(t, 0, "", "room", "create", "ops")
	s.runTimer(t, 1, true)
	if stored := s.CountRevisions(t, "UNIBUS_invites", "backup.*"); len(stored) > 0 {
		t.Errorf("a cluster of level 7 stores %v", stored)
	}
	s.want(t, 0, "rooms 1", "backup", "verify", s.newestBackup(t), "--signer",
		team.PublicKey(t, c.Seed("membership-ctrl")), "--age-identity", s.key)
}

// stateBackupFails is a fault of TestAlerts. It dates the failure back, instead of waiting five minutes.
func stateBackupFails(t *testing.T, m *monitored, _ *prometheus) func() {
	s := &backupSite{world: m.world, dir: t.TempDir(), command: "cat >/dev/null"}
	s.key = filepath.Join(s.dir, "backup.key")
	s.want(t, 0, "recipients", "backup", "key", "--out", s.key)
	if r := s.runUnit(t, 1, "exit 1"); !strings.Contains(r.Stderr, "the command failed") {
		t.Fatal(r)
	}
	cursor, err := rescue.LoadStateCursor(t.Context(), m.StoreConn)
	if err == nil {
		cursor.PendingSince = cursor.PendingSince.Add(-5 * time.Minute)
		_, err = rescue.StoreStateCursor(t.Context(), m.StoreConn, cursor)
	}
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		s.runTimer(t, 2, true)
		s.want(t, 0, "disabled", "--direct", "backup", "state", "--disable") // no timer copies the changes of later faults
	}
}
