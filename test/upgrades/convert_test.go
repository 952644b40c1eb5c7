package upgrades

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// releases has every released commit, with the storage format level that it writes.
var releases = []struct {
	commit string
	level  stream.Level
}{
	{cluster.Release5, 5},
	{cluster.Release6, 6},
	{cluster.Release7, 7},
	{cluster.Release8, 8},
	{cluster.Release9, 9},
	{cluster.Release10, 10},
	{cluster.Release10b, 10},
	{cluster.Release11, 11},
	{cluster.Release12, 12},
	{cluster.Release12b, 12},
}

// What any release has stored opens whole: users, grants, messages, files and the audit log. Below level 12, the nodes accept nobody
// until `cluster convert` has finished, however often it is killed. From level 12 on, the command changes nothing.
func TestConvertFromEveryRelease(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	for _, release := range releases {
		t.Run(fmt.Sprintf("level %d at %s", release.level, release.commit), func(t *testing.T) {
			t.Parallel()
			w, checks := startRelease(t, release.commit, release.level)
			if release.level >= stream.Level9 {
				program := startShopProgram(t, w)
				program.checkProgress()
				checks = append(checks, program.checkProgress, program.stopAndCheck)
			}
			before := readContents(w, release.level)

			w.StartCurrentRelease()
			if release.level < stream.OldestRunnableLevel {
				convertWithInterruptions(t, w)
			}
			w.WaitHealthy(cluster.StartTimeout)
			if out := mustRun(w, "--direct", "cluster", "convert", "--yes", "--json"); !strings.Contains(out, `"already": true`) {
				t.Errorf("something was left to convert: %s", out)
			}

			wantLevel(t, w, stream.OldestRunnableLevel)
			readContents(w, release.level).wantAllOf(t, before)
			for _, check := range checks {
				check()
			}
			checkSpaceReleased(t, w)
			mustRun(w, "room", "pub", "kept", "new")
			mustRun(w, "room", "pub", "safe", "new")
			mustRun(w, "audit", "verify")
			mustRun(w, "cluster", "status")
		})
	}
}

// convertWithInterruptions runs `cluster convert` until it ends by itself. The nth run is killed once it has changed the streams n
// times. After the first, a node crashes too.
func convertWithInterruptions(t *testing.T, w *team.World) {
	t.Helper()
	wantWaiting(t, w)
	js := stream.JetStream(w.Ops())

	interruptions := 0
	for changes := 1; convertUntilKilled(t, w, changes); changes++ {
		if _, err := stream.ClusterLevel(t.Context(), js); err == nil {
			break // it was killed after its last step
		}
		interruptions++
		if interruptions == 1 {
			wantWaiting(t, w)
			w.Kill(1)
			w.StartNode(1)
		}
	}

	t.Logf("the conversion was interrupted %d times", interruptions)
	if interruptions == 0 {
		tier.GiveUp(t, "the conversion ended before it could be killed")
	}
}

// wantWaiting checks that each node names the command that it waits for, and accepts no login.
func wantWaiting(t *testing.T, w *team.World) {
	t.Helper()
	for _, i := range w.Nodes() {
		cluster.WaitFor(t, cluster.StartTimeout, w.Node(i)+" to ask for the conversion", func() error {
			if err := w.Healthy(t.Context(), i); !strings.Contains(fmt.Sprint(err), "cluster convert") {
				return errors.Join(errors.New("its health check says something else"), err)
			}
			return nil
		})
	}
	if verdict, _ := w.TryLogin(1, w.Admin); verdict == team.LoginAccepted {
		t.Error("a login is accepted before the end of the conversion")
	}
}

// convertUntilKilled runs `cluster convert`, and kills it after the given number of changes to the streams. It returns
// false if the command has succeeded before then.
func convertUntilKilled(t *testing.T, w *team.World, changes int) bool {
	t.Helper()
	var last string
	cluster.WaitReady(t, cluster.StartTimeout, "the list of streams", func() (err error) {
		last, err = describeStreams(w)
		return err
	})

	cmd := w.CLICommand(nil, "--direct", "cluster", "convert", "--yes")
	var output cluster.Buffer
	cmd.Stderr = &output
	team.NoError(t, cmd.Start())
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()

	for changes > 0 {
		select {
		case err := <-exited:
			if err != nil && cmd.ProcessState.ExitCode() != 3 { // 3: an election after the crash has interrupted it
				t.Fatalf("cluster convert: %v\n%s", err, output.String())
			}
			return err != nil
		case <-time.After(2 * time.Millisecond):
		}
		if current, err := describeStreams(w); err == nil && current != last {
			last = current
			changes--
		}
	}
	_ = cmd.Process.Kill()
	t.Logf("cluster convert: %v", <-exited)
	return true
}

// describeStreams returns a text that changes when a stream on n2 is created or deleted, or gets another level or size limit.
func describeStreams(w *team.World) (string, error) {
	monitor, err := sys.NewMonitor(w.MonitorURL(2))
	if err != nil {
		return "", err
	}
	var jsz struct {
		Accounts []struct {
			Streams []struct{ Config jetstream.StreamConfig } `json:"stream_detail"`
		} `json:"account_details"`
	}
	if err := monitor.Read(w.T.Context(), "/jsz?streams=true&config=true", &jsz); err != nil {
		return "", err
	}

	var lines []string
	for _, account := range jsz.Accounts {
		for _, s := range account.Streams {
			lines = append(lines, fmt.Sprint(s.Config.Name, s.Config.Metadata["unibus-layout"], s.Config.MaxBytes))
		}
	}
	return strings.Join(slices.Sorted(slices.Values(lines)), "\n"), nil
}

// A stream that the earlier release has lost doesn't block the conversion, and `cluster repair` recreates it afterwards.
func TestConvertWithLostStream(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startWithAdmin(t, cluster.Options{Bin: cluster.Released(t, cluster.Release11), Long: true})
	ann := addUser(w, "ann")
	lost := stream.Name(stream.Nonces)
	team.NoError(t, stream.Delete(t.Context(), w.Ops(), lost))

	w.StartCurrentRelease()
	mustRun(w, "--direct", "cluster", "convert", "--yes")
	mustRun(w, "--direct", "cluster", "repair", lost, "--empty", "--yes")
	w.WaitHealthy(cluster.StartTimeout)
	w.WaitForLogin(ann, 1)
}

// A backup from before the first release is imported into an empty cluster. TestBackupsOfReleasesRestore covers the later ones.
func TestConvertBackupOfLevel5(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w, _ := startRelease(t, cluster.Release5, stream.PreReleaseLevel)
	key, backup := filepath.Join(t.TempDir(), "key"), filepath.Join(t.TempDir(), "backup")
	mustRun(w, "backup", "key", "--out", key)
	mustRun(w, "--direct", "backup", "create", "--out", backup, "--recipients-file", key+".pub")
	before := readContents(w, stream.PreReleaseLevel)

	for _, i := range w.Nodes() {
		w.Kill(i)
		team.NoError(t, os.RemoveAll(filepath.Join(w.NodeDir(i), "state")))
	}
	w.StartCurrentRelease()
	w.WaitHealthy(cluster.StartTimeout)
	if r := w.CLI("--direct", "cluster", "convert", backup, "--age-identity", key, "--yes"); r.Code != 0 || !strings.Contains(r.Stderr, "invites") {
		t.Fatalf("the import must succeed, and say that invites are missing: %+v", r)
	}

	mustRun(w, "room", "verify", "safe", "--accept") // its key is older than the one that this client has seen
	delete(before, "invite list --json")
	delete(before, auditCommand)
	readContents(w, stream.PreReleaseLevel).wantAllOf(t, before)
}

// checkSpaceReleased checks that a room that an earlier release has archived reserves only what it holds,
// and keeps that until somebody purges it.
func checkSpaceReleased(t *testing.T, w *team.World) {
	t.Helper()
	js := stream.JetStream(team.ConnectRoomsAccount(t, w.Cluster))
	for _, id := range archivedRooms() {
		cluster.WaitFor(t, time.Minute, id+" to give back its space", func() error {
			s, err := js.Stream(t.Context(), protocol.RoomStream(bus.RoomID(id)))
			if err == nil && s.CachedInfo().Config.MaxBytes > 64<<10 {
				err = fmt.Errorf("it reserves %d bytes", s.CachedInfo().Config.MaxBytes)
			}
			if out := w.CLI("room", "show", id, "--json").Stdout; err == nil && !strings.Contains(out, `"reserved": 65536`) {
				err = errors.New(out)
			}
			return err
		})
		if out := team.MustSucceed(t, w.CLI("room", "history", id)); !strings.Contains(out, "what "+id+" was") {
			t.Errorf("an archived room has lost its messages: %q", out)
		}
	}
	if r := w.CLI("room", "list"); !strings.Contains(r.Stderr, "--messages purge") {
		t.Errorf("nobody offers to purge them: %+v", r)
	}
	team.MustSucceed(t, w.CLI("room", "archive", "over-0", "--messages", "purge", "--yes"))
	if out := team.MustSucceed(t, w.CLI("room", "history", "over-0")); out != "" {
		t.Errorf("the history of a purged room: %q", out)
	}
}
