package deploy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/health/scrape"
)

// A changed file requires a restart of the units that read it only at their
// start. Membership reloads its certificate while it runs, so it needs no restart
// for that.
func TestUnitsToRestart(t *testing.T) {
	changes := []fileChange{{"/etc/unibus/authcallout.env", "replace"}, {"/etc/unibus/tls/api.key", "create"}}
	if got := unitsToRestart(changes); !slices.Equal(got, []string{"unibus-authcallout"}) {
		t.Errorf("to restart: %q", got)
	}
}

// A changed unit of a running service needs a restart, because an upgrade does not
// find it. Units that no running service uses need none.
func TestRolloutCommandForChanges(t *testing.T) {
	for _, tt := range []struct {
		path    string
		running bool
		want    string
	}{
		{"/usr/lib/systemd/system/unibus-nats.service", true, "restart"},
		{"/usr/lib/systemd/system/unibus-membership.service.d/zzzz-keys.conf", true, "restart"},
		{"/usr/lib/systemd/system/unibus-nats.service", false, "upgrade"},
		{"/usr/lib/systemd/system/unibus-backup.service", true, "upgrade"},
		{"/usr/lib/unibus/nats-server", true, "upgrade"},
	} {
		n := (&host{Host: &remote.Host{}}).newReport([]fileChange{{tt.path, "replace"}}, tt.running)
		if got := rolloutCommand([]nodeReport{{}, n}); got != tt.want {
			t.Errorf("%s, running %v: %s, want %s", tt.path, tt.running, got, tt.want)
		}
	}
}

// If one node differs from the inventory or cannot take the new files, nothing is
// sent to any node.
func TestDeployFit(t *testing.T) {
	const mib = 1 << 20
	for _, tt := range []struct {
		want  string
		plant func(n3 *host)
	}{
		{"", func(*host) {}},
		{"n3 has the architecture aarch64, but the programs are for x86_64", func(h *host) { h.probe.Arch = "aarch64" }},
		{"n3 has no gzip, flock", func(h *host) { h.probe.MissingPrograms = []string{"gzip", "flock"} }},
		{"is node n2 already, but the inventory at nodes.env:5 calls it n3", func(h *host) { h.probe.Name = "n2" }},
		{"n1 and n3 are the same machine", func(h *host) { h.probe.MachineID = "machine-n1" }},
		{"n3 has 63 MiB free in /var/lib", func(h *host) { h.probe.FreeBytes["/var/lib"] = 63 * mib }},
	} {
		d := &deployment{Console: quietConsole(), inventory: &inventory.Inventory{Path: "nodes.env"}, arch: "x86_64"}
		for i, name := range []string{"n1", "n2", "n3"} {
			d.inventory.Nodes = append(d.inventory.Nodes, inventory.Node{Name: name, SSH: "root@" + name, Line: 3 + i})
		}
		hosts, err := remote.Hosts(d.inventory, remote.Access{})
		if err != nil {
			t.Fatal(err)
		}
		for _, h := range hosts {
			d.selected = append(d.selected, &host{Host: h, probe: &remote.Probe{
				Name: h.Name, Arch: "x86_64", MachineID: "machine-" + h.Name,
				Changes:   []remote.Change{{Name: "node.env", Data: []byte("x")}},
				FreeBytes: map[string]int64{"/usr": 200 * mib, "/etc": 200 * mib, "/var/lib": 200 * mib},
			}})
		}
		tt.plant(d.selected[2])
		if err := d.preflight(); (err == nil) != (tt.want == "") || (err != nil && !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%v, want %q", err, tt.want)
		}
	}
}

// A program for another architecture is refused before anything is sent, and so
// is a file that is no program.
func TestRejectsForeignBinaries(t *testing.T) {
	self, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Skip("no Linux")
	}
	if _, err := binaryArch(self); err != nil {
		t.Error(err)
	}
	other := bytes.Clone(self)
	other[18], other[19] = 0xf3, 0 // EM_RISCV
	for name, program := range map[string][]byte{"script": []byte("#!/bin/sh\n"), "riscv": other, "empty": nil} {
		if _, err := binaryArch(program); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

// stagedBackupID is the id of the backup on the nodes of threeNodes.
const stagedBackupID = "20200301T120000.000Z"

// setupThreeNodes returns the options for three nodes on which a stage has replaced one
// file. Each node is a directory in dir, in which the real node.sh runs. The disk
// of a node is full while its directory contains a file "full". A file "off" makes the node unreachable.
func setupThreeNodes(t *testing.T) (o Options, dir string) {
	t.Helper()
	dir = t.TempDir()
	write := func(mode os.FileMode, text string, path ...string) {
		t.Helper()
		file := filepath.Join(append([]string{dir}, path...)...)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), mode); err != nil {
			t.Fatal(err)
		}
	}
	write(0o700, `#!/bin/sh
for word; do host=$last; last=$word; done
export NODE="`+dir+`/${host#*@}"
[ ! -e "$NODE/off" ] || { echo "ssh: connect to host ${host#*@} port 22: No route to host" >&2; exit 255; }
sed -e "s|^base=.*|base=$NODE|" -e "s|^self=.*|self=$NODE/node.env|" -e "s|^data_dir=.*|data_dir=$NODE/data|" \
	-e "s|^data_copy=.*|data_copy=$NODE/copy|" | sh -s
`, "bin", "ssh")
	write(0o700, `#!/bin/sh
[ ! -e "$NODE/full" ] || { echo "cp: No space left on device" >&2; exit 1; }
exec /bin/cp "$@"
`, "bin", "cp")
	write(0o700, "#!/bin/sh\n", "bin", "sync")
	write(0o700, "#!/bin/sh\n", "bin", "systemctl")
	t.Setenv("PATH", filepath.Join(dir, "bin")+string(os.PathListSeparator)+os.Getenv("PATH"))
	rows := "UNIBUS_CLUSTER=unibus ROUTE_NETWORK=public\n"
	for i, name := range []string{"n1", "n2", "n3"} {
		rows += fmt.Sprintf("NODE_%d=\"%s ssh=root@%s public=198.18.0.%d\"\n", i+1, name, name, i+1)
		file := filepath.Join(dir, name, "file")
		write(0o600, "new", name, "file")
		write(0o600, "old", name, "backups", stagedBackupID, "tree", file)
		write(0o600, "kept "+file+"\n", name, "backups", stagedBackupID, "entries")
		write(0o600, "", name, "backups", stagedBackupID, "done")
	}
	write(0o600, rows, "nodes.env")
	return Options{Inventory: filepath.Join(dir, "nodes.env")}, dir
}

// assertFileContents compares the file on each of threeNodes with the wanted content.
func assertFileContents(t *testing.T, dir string, want ...string) {
	t.Helper()
	for i, name := range []string{"n1", "n2", "n3"} {
		if data, err := os.ReadFile(filepath.Join(dir, name, "file")); err != nil || string(data) != want[i] {
			t.Errorf("%s has the %s file, want the %s one (%v)", name, data, want[i], err)
		}
	}
}

func quietConsole() *term.Console { return &term.Console{Clock: time.Now, Quiet: true, Yes: true} }

// If no file differs any more after an interrupted stage, a repeated stage
// finishes it.
func TestRepeatedStageFinishesInterruptedOne(t *testing.T) {
	o, dir := setupThreeNodes(t)
	o.Only = []string{"n1"}
	d, err := newDeployment(quietConsole(), o)
	if err != nil {
		t.Fatal(err)
	}
	unfinished := filepath.Join(dir, "n1", "unfinished")
	if err := os.WriteFile(unfinished, []byte(stagedBackupID+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	d.selected[0].probe = &remote.Probe{StageInterrupted: true}
	plan := func(context.Context) (operation.Plan, error) { return operation.Plan{Act: d.installAll}, nil }
	if err := d.runOperation(t.Context(), "", true, plan); err != nil || localfile.Exists(unfinished) {
		t.Errorf("the stage is not finished: %v", err)
	}
}

// If a stage has reached only one node, a rollback of all nodes changes nothing,
// because it would undo an older stage on the others.
func TestRollbackOfDifferentStages(t *testing.T) {
	o, dir := setupThreeNodes(t)
	if err := os.Rename(filepath.Join(dir, "n2", "backups", stagedBackupID),
		filepath.Join(dir, "n2", "backups", "20260302T120000.000Z")); err != nil {
		t.Fatal(err)
	}
	if err := Rollback(t.Context(), quietConsole(), o, "", false); bus.CodeOf(err) != bus.Conflict ||
		!strings.Contains(err.Error(), "n2 20260302T120000.000Z") {
		t.Errorf("%v, want a conflict that names the stages", err)
	}
	assertFileContents(t, dir, "new", "new", "new")
	o.Only = []string{"n2"}
	if err := Rollback(t.Context(), quietConsole(), o, "", false); err != nil {
		t.Error(err)
	}
	assertFileContents(t, dir, "new", "old", "new")
}

// If a rollback fails on one node, its hint continues on the nodes that are left.
// A repeated rollback of the failed node restores the same files, and not the ones
// that the first attempt began to keep.
func TestRollbackContinues(t *testing.T) {
	o, dir := setupThreeNodes(t)
	full := filepath.Join(dir, "n2", "full")
	if err := os.WriteFile(full, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	err := Rollback(t.Context(), quietConsole(), o, "", false)
	assertFileContents(t, dir, "old", "new", "new")
	next := func(name string) string {
		return "unibusctl deploy rollback --inventory " + o.Inventory + " --node " + name + " --to " + stagedBackupID + " --yes"
	}
	if e := new(bus.Error); !errors.As(err, &e) || e.Hint != "repair n2, then: "+next("n2")+" && "+next("n3") {
		t.Errorf("%v, with the hint %q", err, e.Hint)
	}
	if err := os.Remove(full); err != nil {
		t.Fatal(err)
	}
	o.Only = []string{"n2"}
	for _, want := range []string{"old", "new"} { // the second rollback undoes the finished first one
		if err := Rollback(t.Context(), quietConsole(), o, "", false); err != nil {
			t.Fatal(err)
		}
		assertFileContents(t, dir, "old", want, "new")
	}
}

// Deploy can take its programs from the installed package, where each has the same path as on a node. It has all units built in.
func TestDeployFromThePackage(t *testing.T) {
	program, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Skip("no Linux")
	}
	root := t.TempDir()
	write := func(target string, data []byte) {
		t.Helper()
		if err := os.MkdirAll(filepath.Dir(root+target), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(root+target, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	units, err := Sources{Units: "../../../../../deploy/systemd"}.readUnits("")
	if err != nil {
		t.Fatal(err)
	}
	var want []string
	for _, f := range units {
		want = append(want, f.Name)
	}
	for _, target := range programPaths {
		write(target, program)
		want = append(want, target)
	}
	write("/usr/lib/systemd/system/ssh.service", nil)
	write("/usr/lib/sysusers.d/systemd.conf", nil)
	files, _, err := Sources{root: root}.commonFiles()
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, f := range files {
		got = append(got, f.Name)
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestRollbackKeepsTheMetricsSecrets(t *testing.T) {
	o, dir := setupThreeNodes(t)
	node := filepath.Join(dir, "n3")
	hashes := filepath.Join(node, "tls", scrape.AccessFile)
	backup := filepath.Join(node, "backups", stagedBackupID)
	writeIn(t, "current", hashes)
	writeIn(t, "leaked", backup, "tree", hashes)
	writeIn(t, "kept "+filepath.Join(node, "file")+"\nkept "+hashes+"\n", backup, "entries")

	// The last deployment to n2 replaced nothing but the secret.
	onlyHashes := filepath.Join(dir, "n2", "tls", scrape.AccessFile)
	writeIn(t, "current", onlyHashes)
	writeIn(t, "leaked", dir, "n2", "backups", stagedBackupID, "tree", onlyHashes)
	writeIn(t, "kept "+onlyHashes+"\n", dir, "n2", "backups", stagedBackupID, "entries")

	if err := Rollback(t.Context(), quietConsole(), o, "", false); err != nil {
		t.Fatal(err)
	}
	assertFileContents(t, dir, "old", "new", "old")
	for _, path := range []string{hashes, onlyHashes} {
		if data, err := os.ReadFile(path); string(data) != "current" {
			t.Errorf("the node accepts the %s secret (%v)", data, err)
		}
	}
}

// A rollback to an older backup undoes the stages after it, too: half of them would be a
// configuration that nobody has ever tried. Certificates stay as they are.
func TestRollbackToAnOlderStage(t *testing.T) {
	const second, certificate, third = "20260302T120000.000Z", "20260303T120000.000Z", "20260304T120000.000Z"
	files := []string{"file", "other", "added", "certificate"}
	for name, c := range map[string]struct {
		to   []string // one rollback after the other
		want string
	}{
		"the first":            {[]string{stagedBackupID}, "old, before second, , now"},
		"the last":             {[]string{third}, "now, before third, now, now"},
		"certificates":         {[]string{certificate}, "now, now, now, before certificate"},
		"there and back":       {[]string{second, ""}, "now, now, now, now"}, // a rollback undoes a rollback
		"further back":         {[]string{third, second}, "before second, before second, , now"},
		"not so far back":      {[]string{second, third}, "now, before third, now, now"},
		"without certificates": {[]string{certificate, second}, "before second, before second, , before certificate"},
	} {
		t.Run(name, func(t *testing.T) {
			o, dir := setupThreeNodes(t)
			o.Only = []string{"n1"}
			node := filepath.Join(dir, "n1")
			write := func(text string, path ...string) {
				t.Helper()
				file := filepath.Join(append([]string{node}, path...)...)
				if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(text), 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			kept := func(id, text string, names ...string) {
				entries := ""
				for _, name := range names {
					write(text, "backups", id, "tree", node, name)
					entries += "kept " + filepath.Join(node, name) + "\n"
				}
				if id == second {
					entries += "absent " + filepath.Join(node, "added") + "\n"
				}
				write(entries, "backups", id, "entries")
				write("", "backups", id, "done")
			}
			kept(second, "before second", "file", "other")
			kept(certificate, "before certificate", "certificate")
			write("", "backups", certificate, "renewal")
			kept(third, "before third", "other")
			for _, f := range files {
				write("now", f)
			}
			for _, to := range c.to {
				if err := Rollback(t.Context(), quietConsole(), o, to, false); err != nil {
					t.Fatal(err)
				}
			}
			var got []string
			for _, f := range files {
				data, _ := os.ReadFile(filepath.Join(node, f)) // the rollback may have removed it
				got = append(got, string(data))
			}
			if got := strings.Join(got, ", "); got != c.want {
				t.Errorf("%s, want %s", got, c.want)
			}
		})
	}
}

// A running node could not restart without its configuration, so removing it requires --uninstall.
func TestRollbackOfTheFirstStage(t *testing.T) {
	h := &host{Host: &remote.Host{Name: "n1", SSH: "root@n1"}}
	first := []fileChange{{"/etc/unibus/node.env", "remove"}, {"/usr/bin/unibusctl", "restore"}}
	if err := h.checkKeepsConfig("unibus-nats", first); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("a running node: %v, want a conflict", err)
	}
	if err := h.checkKeepsConfig("", first); err != nil {
		t.Errorf("a stopped node: %v", err)
	}
	if err := h.checkKeepsConfig("unibus-nats",
		[]fileChange{{"/etc/unibus/node.env", "restore"}, {"/etc/unibus/new.conf", "remove"}}); err != nil {
		t.Errorf("a later stage: %v", err)
	}
}

func TestStatusTellsSilentNodesFromStoppedOnes(t *testing.T) {
	denied := errors.New("denied")
	for want, err := range map[string]error{
		"<nil>":                                  unitsError(nil, nil, nil),
		"some units of n1, n3 are not running":   unitsError([]string{"n1", "n3"}, nil, nil),
		"the state of n1, n2 is unknown: denied": unitsError(nil, []string{"n1", "n2"}, denied),
		"some units of n1 are not running; the state of n2 is unknown: denied": unitsError([]string{"n1"}, []string{"n2"}, denied),
	} {
		if fmt.Sprint(err) != want {
			t.Errorf("%v, want %s", err, want)
		}
	}
}

func TestUnfitProgramsNameTheArchive(t *testing.T) {
	const want = "unpack unibus-1.2.3-linux-arm64.tar.gz of the release, and add --bin unibus-1.2.3-linux-arm64/bin"
	machines := []*remote.Machine{{Arch: "aarch64", Host: &remote.Host{}}}
	for _, err := range []error{Sources{Bin: t.TempDir()}.CheckPrograms(machines, "v1.2.3"), checkArch("n1", "aarch64", "x86_64", "v1.2.3")} {
		if e := new(bus.Error); !errors.As(err, &e) || e.Hint != want {
			t.Errorf("%v, with the hint %q", err, e.Hint)
		}
	}
}
