package backup

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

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

// backupSite adds the off-site copies, and the users whose access changes between them.
type backupSite struct {
	team.StateBackup
	offsite, nightly, signer string

	unchanged, revoked, suspended, demoted, removed, newUser *team.Person
}

func newBackupSite(t *testing.T, o cluster.Options) *backupSite {
	t.Helper()
	w := team.Start(t, o)
	w.WriteAdminSeed(w.Admin)
	s := &backupSite{World: w, WorkDir: t.TempDir(), offsite: t.TempDir(), signer: team.PublicKey(t, w.Seed("membership-ctrl"))}
	s.KeyFile, s.nightly = filepath.Join(s.WorkDir, "backup.key"), filepath.Join(s.WorkDir, "nightly.backup")
	s.CopyCommand = fmt.Sprintf(`cat >'%s'/"$UNIBUS_BACKUP_NAME"`, s.offsite)
	s.UnitEnv = map[string]string{"TMPDIR": filepath.Join(s.WorkDir, "missing")} // like a full disk, it takes no file
	s.Want(t, 0, "recipients", "backup", "key", "--out", s.KeyFile)
	return s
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
	s.Want(t, 0, "", "user", "set", "demoted", "--role", "admin", "--yes")
	for _, room := range []string{"ops", "short", "purged"} {
		s.Want(t, 0, "", "room", "create", room, "--durable")
		s.publish(t, room, "first", "a password", "third")
	}
	s.Want(t, 0, "", "room", "create", "grown")
	s.Want(t, 0, "", "room", "create", "vault", "--durable", "--encrypted")
	s.publish(t, "vault", "sealed yesterday")
	s.Join("ops", s.unchanged, bus.Writer)
	s.Join("ops", s.removed, bus.Writer)
}

func (s *backupSite) backUpNightly(t *testing.T) {
	t.Helper()
	s.Want(t, 0, "wrote", "backup", "create", "--membership-seed",
		s.Seed("membership-ctrl"), "--out", s.nightly, "--recipients-file", s.KeyFile+".pub")
}

// changeAccess makes the changes of the day after the nightly backup.
func (s *backupSite) changeAccess(t *testing.T) {
	t.Helper()
	s.newUser = s.In(t).AddUser("newcomer")
	for _, args := range []string{
		"user revoke revoked", "user suspend suspended", "user set demoted --role member", "room remove ops removed",
		"room delete-message ops 2", "room set short --max-messages 1", "room archive purged --messages purge",
		"room set grown --durable", "room create fresh --durable",
	} {
		s.Want(t, 0, "", append(strings.Fields(args), "--yes")...)
	}
}

func (s *backupSite) checkNotConfigured(t *testing.T) {
	r := s.In(t).CLI("doctor")
	if !strings.Contains(r.Stderr, "recommended: set up state backups") || strings.Contains(r.Stdout, "backup.state") {
		t.Errorf("doctor: %s%s", r.Stdout, r.Stderr)
	}
	if _, text, err := cluster.Get(t.Context(), s.AdminURL(1, cluster.Membership)+"/metrics"); err != nil ||
		strings.Contains(text, team.UncopiedMetric) {
		t.Errorf("the metric is there without state backups: %v", err)
	}
	if r := s.RunUnit(t, 1, ""); r.Code != 2 {
		t.Errorf("without COMMAND: exit %d: %s", r.Code, r.Stderr)
	}
}

func (s *backupSite) checkRoutineWrites(t *testing.T) {
	s.RunTimer(t, 1, true)
	s.RunTimer(t, 1, false)
	s.backUpNightly(t)
	s.Want(t, 0, "already", "user", "resume", "stays", "--yes")
	if r := s.In(t).CLI("doctor"); !regexp.MustCompile(`(?m)^OK .*backup.state +every change is in unibus-`).MatchString(r.Stdout) ||
		strings.Contains(r.Stderr, "recommended") {
		t.Errorf("doctor: %s%s", r.Stdout, r.Stderr)
	}
	s.RunTimer(t, 2, false)
	s.RunTimer(t, 3, false)
}

func (s *backupSite) restoreArgs(state string, more ...string) []string {
	return append([]string{"--direct", "restore", s.nightly, "--state-backup", state, "--signer", s.signer, "--age-identity", s.KeyFile, "--yes"}, more...)
}

func (s *backupSite) checkOlderRefused(t *testing.T) {
	s.Want(t, 1, "is older than the backup", s.restoreArgs(s.newestBackup(t), "--merge")...)
	s.Want(t, 2, "--state-backup has an empty value", s.restoreArgs("", "--merge")...)
	s.Want(t, 1, "signed by", s.restoreArgs(s.newestBackup(t), "--merge", "--state-signer", s.unchanged.Key().NKey())...)
}

func (s *backupSite) waitUncopied(t *testing.T, want bool) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, fmt.Sprint("the metric to show an uncopied change: ", want), func() error {
		if age := s.In(t).Metric(cluster.Membership, team.UncopiedMetric); (age > 0) != want {
			return fmt.Errorf("the ages of all nodes add up to %v", age)
		}
		return nil
	})
}

func (s *backupSite) checkFailingCommand(t *testing.T) {
	s.changeAccess(t)
	s.waitUncopied(t, true) // although no timer has run
	if r := s.RunUnit(t, 1, "echo the bucket is full >&2; exit 7"); r.Code != 3 ||
		!strings.Contains(r.Stderr, "exit status 7: the bucket is full") {
		t.Errorf("exit %d: %s", r.Code, r.Stderr)
	}
	if r := s.In(t).CLI("doctor"); !strings.Contains(r.Stdout, "the oldest change that is not backed up") {
		t.Errorf("doctor: %s", r.Stdout)
	}
	s.RunTimer(t, 2, true)
	s.RunTimer(t, 1, false)
	s.waitUncopied(t, false)
}

func (s *backupSite) checkNewRoomKey(t *testing.T) {
	s.Want(t, 0, "", "room", "rekey", "vault", "--force")
	s.RunTimer(t, 3, true)
	s.RunTimer(t, 3, false)
}

func (s *backupSite) checkDeadNode(t *testing.T) {
	s.Want(t, 0, "", "room", "set", "ops", "--description", "the last change")
	s.In(t).Kill(3)
	s.RunTimer(t, 1, true)
}

// loseSite replaces the cluster by an empty one with the same keys.
func (s *backupSite) loseSite(t *testing.T) {
	t.Helper()
	c := s.In(t)
	for _, i := range c.Nodes() {
		if c.Alive(i) {
			c.Kill(i)
		}
		team.EraseDisk(t, c.Cluster, i)
	}
	for _, i := range c.Nodes() {
		c.StartNode(i)
	}
	c.WaitHealthy(90 * time.Second)
}

func (s *backupSite) restore(t *testing.T) {
	exported := filepath.Join(s.WorkDir, "audit.jsonl")
	s.Want(t, 0, "", "audit", "export", "--once", exported)
	tail := s.tailAudit(t)
	s.loseSite(t)
	s.RunTimer(t, 1, false) // the empty cluster must not write the newest file
	state := s.newestBackup(t)
	s.Want(t, 1, "--revoked none", s.restoreArgs(state)...)
	s.Want(t, 0, "room purged: 3 messages skipped", s.restoreArgs(state, "--revoked", "none")...)
	s.Want(t, 0, " 0 records written", s.restoreArgs(state)...)
	s.checkRestored(t)
	s.Want(t, 0, "the last change", "room", "show", "ops")

	s.RunTimer(t, 2, true)
	s.Want(t, 1, "from another cluster", s.restoreArgs(s.newestBackup(t), "--merge")...)

	// Whoever follows the audit log gets the new one from its start, and is told why.
	cluster.WaitFor(t, time.Minute, "the export to notice the restore", func() error {
		if r := s.In(t).CLI("audit", "export", "--once", "--quiet", exported); r.Code != 1 ||
			!strings.Contains(r.Stderr, "as after a restore") {
			return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		return nil
	})
	s.Want(t, 0, "", "audit", "export", "--once", exported)
	if text, err := os.ReadFile(exported); err != nil || bytes.Count(text, []byte(`"action":"cluster.restore"`)) != 4 {
		t.Errorf("the export lacks attempt and outcome of both restores: %v", err)
	}
	if r := s.Want(t, 1, "a new audit log begins", "audit", "verify", "--signer", s.signer, exported); strings.Contains(r.Stdout, "somebody") {
		t.Errorf("verify accuses somebody: %s", r.Stdout)
	}
	waitForText(t, tail, "as after a restore")
	waitForText(t, tail, "cluster.restore")
}

// tailAudit starts audit tail, and returns the file with its output once that has an entry.
func (s *backupSite) tailAudit(t *testing.T) string {
	t.Helper()
	out, err := os.Create(filepath.Join(s.WorkDir, "tail.log"))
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
	s.Want(t, 0, `"status": "suspended"`, "user", "show", "suspended", "--json")
	s.Want(t, 0, `"role": "member"`, "user", "show", "demoted", "--json")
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
		s.Want(t, 0, "after the restore", "room", "history", room)
	}
}

// checkMergeWarns makes the cluster grant what a standby with last night's state would, and merges the
// newer backup into it. Each command that the warning names must work.
func (s *backupSite) checkMergeWarns(t *testing.T) {
	merge := []string{"--direct", "restore", s.newestBackup(t), "--signer", s.signer, "--age-identity", s.KeyFile, "--merge", "--yes", "--quiet"}
	for _, args := range []string{"user resume suspended", "user set demoted --role admin", "room add ops removed"} {
		s.Want(t, 0, "", append(strings.Fields(args), "--yes")...)
	}
	r := s.Want(t, 0, "grants more than the backup in 3 places", merge...)
	if strings.Contains(r.Stdout, "WARNING") {
		t.Errorf("stdout has changed: %s", r.Stdout)
	}
	for _, command := range regexp.MustCompile(`(?m): unibusctl (.*)$`).FindAllStringSubmatch(r.Stderr, -1) {
		s.Want(t, 0, "", append(strings.Fields(command[1]), "--yes")...)
	}
	if r := s.Want(t, 0, "WARNING: this is not a complete backup", merge...); strings.Count(r.Stderr, "WARNING") != 1 {
		t.Errorf("after these commands: %s", r.Stderr)
	}
	s.Want(t, 0, "disabled", "--direct", "backup", "state", "--disable")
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
	s := newBackupSite(t, cluster.Options{Long: true})
	s.UnitEnv, s.CopyCommand = env, rclonePath+` rcat "offsite:unibus/state/$UNIBUS_BACKUP_NAME"`
	s.populate(t)
	s.backUpNightly(t)
	cluster.WaitReady(t, 2*time.Minute, "the S3 server to take a file", func() error {
		_, err := rclone("moveto", s.nightly, "offsite:unibus/nightly.backup")
		return err
	})
	s.RunTimer(t, 1, true)

	s.changeAccess(t)
	changed := time.Now()
	s.Kill(1)
	for minute := range 6 {
		cluster.Wait(t.Context(), time.Until(changed.Add(time.Duration(minute+1)*time.Minute)))
		began := time.Now()
		if r := s.RunTimer(t, 2, minute == 0); minute == 0 {
			t.Logf("%s after the changes, in %s: %s",
				time.Since(changed).Round(time.Second), time.Since(began).Round(time.Millisecond), r.Stdout)
		}
		s.RunTimer(t, 3, false)
	}
	s.loseSite(t)

	names := strings.Fields(must(rclone("lsf", "offsite:unibus/state")))
	if len(names) != 2 {
		t.Fatalf("the bucket has %q, want one file from before the changes and one from after", names)
	}
	state := filepath.Join(s.WorkDir, "newest.state")
	must(rclone("copyto", "offsite:unibus/state/"+slices.Max(names), state))
	must(rclone("copyto", "offsite:unibus/nightly.backup", s.nightly))
	s.Want(t, 0, "read back as they must be", s.restoreArgs(state, "--revoked", "none")...)
	s.checkRestored(t)
}
