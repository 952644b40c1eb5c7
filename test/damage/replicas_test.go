package damage

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// TestDamage damages three streams on one node: it flips a bit in the record of a user
// and in a message, and truncates a block of a room. The user must still be admitted
// everywhere, backups must stay complete, `cluster check` must name the node, and
// `cluster refill` must repair it, even if the node leads the streams or the command
// is killed halfway. If the node has lost only a revoke, it must not admit that user.
// All that holds even if the node's own check of its store fails: the node must start
// nevertheless, say so, and not restart for a repair that this check would have to make.
// At last `cluster refill --stream` must repair one replica.
func TestDamage(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	d := &damagedCluster{cluster.NewLocalRunner(t)}
	d.Must(0, "up")
	d.cli(0, "", "", "room", "create", "ops", "--durable")
	d.cli(0, "", "", "room", "create", "cut", "--durable")
	bob, _ := d.addUser("bob")
	eve, revoked := d.addUser("eve")
	d.cli(0, "", "", "user", "revoke", "eve", "--yes")
	var lines strings.Builder
	for n := range 40 {
		fmt.Fprintf(&lines, "this is number %02d\n", n)
	}
	d.cli(0, "", lines.String(), "room", "pub", "ops")
	d.cli(0, "", lines.String(), "room", "pub", "cut")
	d.cli(0, "OK", "", "cluster", "check", "--deep")

	d.stop() // a killed server would repeat what it has stored since its last snapshot
	d.Must(0, "kill", "n3")
	d.breakStoreCheck()
	d.EditStreamFile("CTRL", stream.Name(stream.Users), stream.Subject(stream.Users, revoked), func(data []byte, at int) []byte {
		at -= 22 // a stored message begins with its length and 18 other bytes
		return slices.Delete(data, at, at+int(binary.LittleEndian.Uint32(data[at:])&^(1<<31)))
	})
	d.Must(0, "up")
	for _, url := range d.Describe().APIURLs {
		d.cli(1, "active user", "", "--identity", eve, "--api-url", url, "whoami")
	}

	d.eventually(0, "its store is not checked for damage", "cluster", "status")

	refill := []string{"cluster", "refill", "n3", "--yes"}
	for _, leads := range []bool{false, true} {
		whole := d.backup()
		d.damage()
		if leads {
			d.makeLeader("n3")
		}
		output := d.cli(2, "unibusctl cluster refill n3", "", "cluster", "check", "--deep")
		for _, name := range []string{"KV_UNIBUS_users: n3 lacks", "ROOM_ops: n3 lacks", "ROOM_cut: n3 lacks"} {
			if !strings.Contains(output, name) {
				t.Errorf("the check does not say %q:\n%s", name, output)
			}
		}
		for _, url := range d.Describe().APIURLs {
			d.cli(0, "bob", "", "--identity", bob, "--api-url", url, "whoami")
			d.cli(0, "this is number 12", "", "--api-url", url, "room", "history", "ops", "--limit", "100")
			d.cli(0, "this is number 35", "", "--api-url", url, "room", "history", "cut", "--limit", "100")
		}
		if now := d.backup(); !reflect.DeepEqual(now, whole) {
			t.Errorf("a backup beside a damaged node holds %+v, want %+v", now, whole)
		}
		d.waitCountMismatch("n3", "ROOM_cut")
		if leads {
			d.interrupt("n3 is empty", refill...)
		}
		d.cli(0, "n3", "", refill...)
		d.cli(0, "OK", "", "cluster", "check", "--deep")
		d.waitCountMismatch("")
	}
	d.cli(0, "nothing was changed", "", refill...)
	d.deleteWhileDown(refill)

	d.stop()
	d.Must(0, "kill", "n3")
	d.EditStreamFile("BUS", "ROOM_ops", "this is number 12", func(data []byte, at int) []byte { data[at] ^= 1; return data })
	d.Must(0, "up") // sets the replica aside
	d.stop()
	d.Must(0, "kill", "n3")
	local := cluster.Layout{Dir: d.Dir, Bin: d.Bin}
	if putBack, err := local.StoreCommand(3, "put-back", "ROOM_ops"); err != nil || putBack.Run() != nil {
		t.Fatalf("put-back: %v: %s", err, cluster.Tail(putBack.Log, 3))
	}
	d.Must(0, "up")
	d.eventually(0, "unibusctl cluster refill n3 --stream ROOM_ops", "cluster", "status")
	d.cli(0, "ROOM_ops: n3 lacks messages", "", append(refill, "--stream", "ROOM_ops")...)
	d.eventually(0, "OK", "cluster", "check", "--deep")
}

// breakStoreCheck makes the check of n3's store fail, until the store is emptied.
func (d *damagedCluster) breakStoreCheck() {
	d.T.Helper()
	own := filepath.Join(d.Dir, "n3", "state", "jetstream", "jetstream", "_unibus", "ledger")
	cluster.WaitFor(d.T, time.Minute, "a file in place of the ledgers", func() error {
		return errors.Join(os.RemoveAll(own), os.MkdirAll(filepath.Dir(own), 0o700), os.WriteFile(own, nil, 0o600))
	})
}

// eventually repeats a command until it ends with this code, and has printed words.
func (d *damagedCluster) eventually(code int, words string, args ...string) {
	d.T.Helper()
	cluster.WaitFor(d.T, time.Minute, words, func() error {
		cmd := d.unibusctl(args...)
		if out, err := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), words) {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// deleteWhileDown hides a message while n3 is away. unibus may name a time by which it is erased
// only when no file of the room's stream has it on any node: the servers' logs, which have it
// until that time, are another directory.
func (d *damagedCluster) deleteWhileDown(refill []string) {
	const secret = "a password that somebody has pasted"
	var output struct{ Seq uint64 }
	if err := json.Unmarshal([]byte(d.cli(0, "", secret+"\n", "--json", "room", "pub", "ops")), &output); err != nil || output.Seq == 0 {
		d.T.Fatalf("%+v, %v", output, err)
	}
	hide := []string{"room", "delete-message", "ops", fmt.Sprint(output.Seq), "--yes"}
	d.Must(0, "kill", "n3")
	d.cli(0, "n3 was down", "", hide...)
	d.Must(0, "up")
	d.cli(0, "unibusctl cluster refill n3 --anyway", "", hide...)
	d.cli(0, "refilled n3", "", append(refill, "--anyway")...)
	d.cli(0, "will have erased its data by", "", hide...)
	found, _ := exec.CommandContext(d.T.Context(), "grep", "-rl", "--include=*.blk", secret, d.Dir).Output()
	for file := range strings.Lines(string(found)) {
		if strings.Contains(file, "/streams/ROOM_ops/") {
			d.T.Errorf("erased, and still in %s", file)
		}
	}
}

// damagedCluster is a cluster of make up, whose node n3 the test damages.
type damagedCluster struct{ *cluster.LocalRunner }

// addUser adds a user, and returns the file with the seed, and the key in hex.
func (d *damagedCluster) addUser(handle string) (seed, key string) {
	d.T.Helper()
	seed = filepath.Join(d.T.TempDir(), "seed.nk")
	var made struct {
		Key string `json:"sign_pub"`
	}
	if err := json.Unmarshal([]byte(d.cli(0, "", "", "--json", "identity", "new", "--out", seed)), &made); err != nil {
		d.T.Fatal(err)
	}
	d.cli(0, "", "", "user", "add", "--handle", handle, "--sign-pub", made.Key)
	return seed, made.Key
}

func (d *damagedCluster) unibusctl(args ...string) *exec.Cmd {
	script := `. "$1"; shift; exec "$@"`
	cmd := exec.CommandContext(d.T.Context(), "sh",
		append([]string{"-euc", script, "sh", filepath.Join(d.Dir, "env"), filepath.Join(d.Bin, "unibusctl")}, args...)...)
	cmd.Env = append([]string{"HOME=" + d.Dir}, d.Env...)
	return cmd
}

// cli runs a command and returns its output, which must contain words.
func (d *damagedCluster) cli(code int, words, stdin string, args ...string) string {
	d.T.Helper()
	cmd := d.unibusctl(args...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if exit := new(exec.ExitError); (err != nil && !errors.As(err, &exit)) ||
		cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), words) {
		d.T.Fatalf("unibusctl %s: exit %d, want %d and %q:\n%s", strings.Join(args, " "), cmd.ProcessState.ExitCode(), code, words, out)
	}
	return string(out)
}

// interrupt kills a command as soon as it has printed words.
func (d *damagedCluster) interrupt(words string, args ...string) {
	d.T.Helper()
	output := filepath.Join(d.T.TempDir(), "said")
	out, err := os.Create(output)
	if err != nil {
		d.T.Fatal(err)
	}
	defer out.Close() //nolint:errcheck // the test itself writes nothing to the file
	cmd := d.unibusctl(args...)
	cmd.Stderr = out
	if err := cmd.Start(); err != nil {
		d.T.Fatal(err)
	}
	cluster.WaitFor(d.T, time.Minute, "the command to say: "+words, func() error {
		if text, err := os.ReadFile(output); err != nil || !strings.Contains(string(text), words) {
			return fmt.Errorf("it says %q (%w)", text, err)
		}
		return nil
	})
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
}

// backup creates a backup and returns a summary of its contents, without the audit
// log, which grows all the time.
func (d *damagedCluster) backup() map[string]any {
	d.T.Helper()
	dir := d.T.TempDir()
	d.cli(0, "", "", "backup", "key", "--out", filepath.Join(dir, "key"))
	d.cli(0, "", "", "--direct", "backup", "create", "--out", filepath.Join(dir, "b"), "--recipients-file", filepath.Join(dir, "key.pub"))
	var v struct {
		Parts []struct {
			Part    string
			Records int
		}
		Contents []any
	}
	out := d.cli(0, "", "", "--json", "backup", "verify", filepath.Join(dir, "b"), "--age-identity", filepath.Join(dir, "key"))
	if err := json.Unmarshal([]byte(out), &v); err != nil || len(v.Contents) != 2 {
		d.T.Fatalf("%v: %s", err, out)
	}
	holds := map[string]any{"rooms": v.Contents}
	for _, p := range v.Parts {
		if p.Part != rescue.PartAudit && !strings.HasSuffix(p.Part, "_log") {
			holds[p.Part] = p.Records
		}
	}
	return holds
}

// stop stops the server of n3.
func (d *damagedCluster) stop() {
	d.T.Helper()
	server := d.Processes()["n3/nats"]
	if err := server.Signal(syscall.SIGTERM); err != nil {
		d.T.Fatal(err)
	}
	cluster.WaitFor(d.T, time.Minute, "the end of a server", func() error {
		if server.Alive() {
			return errors.New("it runs")
		}
		return nil
	})
}

// damage changes the stored streams of n3 while its server is stopped.
func (d *damagedCluster) damage() {
	d.T.Helper()
	d.stop()
	d.breakStoreCheck()
	d.EditStreamFile("CTRL", stream.Name(stream.Users), `"handle":"bob"`, func(data []byte, at int) []byte { data[at] ^= 1; return data })
	d.EditStreamFile("BUS", "ROOM_ops", "this is number 12", func(data []byte, at int) []byte { data[at] ^= 1; return data })
	d.EditStreamFile("BUS", "ROOM_cut", "this is number 30", func(data []byte, at int) []byte { return data[:at] })
	d.Must(0, "up")
}

// waitCountMismatch waits until the message counts of the servers show differences on that node
// in exactly those streams. Without streams there must be no difference.
func (d *damagedCluster) waitCountMismatch(node string, streams ...string) {
	d.T.Helper()
	reports, asked := map[string][]replica.Report{}, time.Time{}
	cluster.WaitFor(d.T, time.Minute, "the counts of the servers to tell the truth", func() error {
		if time.Since(asked) < time.Second {
			return errors.New("too early to ask again")
		}
		asked = time.Now()
		for _, n := range d.Describe().Nodes {
			m, err := sys.NewMonitor(n.MonitorURL)
			if err != nil {
				return err
			}
			j, err := m.JszStreams(d.T.Context())
			if err != nil {
				return err
			}
			reports[n.Name] = append(reports[n.Name], j.Replicas())
		}
		if len(reports["n1"]) < replica.ReportsPerNode {
			return errors.New("too early to tell")
		}
		found := replica.Compare(reports, len(reports))
		if slices.ContainsFunc(found, func(f replica.Difference) bool { return f.Node != node }) || len(found) != len(streams) {
			return fmt.Errorf("%+v, want %s for %v", found, node, streams)
		}
		return nil
	})
}

// makeLeader makes a node the leader of every stream in account CTRL.
func (d *damagedCluster) makeLeader(node string) {
	d.T.Helper()
	about := d.Describe()
	nc, err := sys.Connect(sys.ConnectOptions{URL: strings.Join(about.NATSURLs, ","), SeedFile: about.OpsSeed, CAFile: about.CA, Name: "test-ops", Inbox: "_INBOX_ops", Timeout: 5 * time.Second})
	if err != nil {
		d.T.Fatal(err)
	}
	defer nc.Close()
	cluster.WaitReady(d.T, time.Minute, node+" to lead", func() error {
		for _, s := range stream.Definitions() {
			if h := stream.HealthOf(d.T.Context(), nc, s.Name); h.Leader != node {
				_, err := nc.Request("$JS.API.STREAM.LEADER.STEPDOWN."+s.Name,
					[]byte(`{"placement":{"preferred":"`+node+`"}}`), 5*time.Second)
				return fmt.Errorf("%s is led by %s (%w)", s.Name, h.Leader, err)
			}
		}
		return nil
	})
}
