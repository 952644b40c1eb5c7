package remote

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// A compromised node can send any amount of output without filling the operator's
// memory.
func TestRunLimitsNodeOutput(t *testing.T) {
	dir := t.TempDir()
	for name, script := range map[string]string{
		"stdout": "head -c 200000000 /dev/zero",
		"stderr": "head -c 200000000 /dev/zero >&2; echo end",
	} {
		if err := os.WriteFile(filepath.Join(dir, "ssh"), []byte("#!/bin/sh\ncat >/dev/null\n"+script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
		h := &Host{Name: "n1", SSH: "root@n1"}
		output, err := h.Run(t.Context(), "report")
		if name == "stdout" && (bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), "more than 16 MiB")) {
			t.Errorf("%s: %d lines, %.200v", name, len(output), err)
		}
		if name == "stderr" && err != nil {
			t.Errorf("%s: %.200v", name, err)
		}
	}
}

// A node gets no forwarding, even if the operator's ssh configuration asks for
// it.
func TestSSHForwardsNothing(t *testing.T) {
	if _, err := exec.LookPath("ssh"); err != nil {
		t.Skip("needs ssh")
	}
	config := filepath.Join(t.TempDir(), "config")
	if err := os.WriteFile(config, []byte("Host *\nForwardAgent yes\nForwardX11 yes\nRemoteForward 2222 localhost:22\nPermitLocalCommand yes\nTunnel yes\nRequestTTY force\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	h := &Host{Name: "n1", SSH: "root@n1", transport: Access{SSHConfig: config}}
	said, err := exec.CommandContext(t.Context(), "ssh", append(h.sshOptions(), "-G", "--", h.SSH)...).Output()
	if err != nil {
		t.Fatal(err)
	}
	settings := strings.Split(strings.ToLower(string(said)), "\n")
	for _, want := range []string{
		"forwardagent no", "forwardx11 no", "clearallforwardings yes", "permitlocalcommand no",
		"tunnel false", "requesttty false",
	} {
		if !slices.Contains(settings, want) {
			t.Errorf("ssh does not say %q", want)
		}
	}
}

// ssh can run our commands even if the operator's configuration has a command of its own.
func TestSSHIgnoresRemoteCommand(t *testing.T) {
	if _, err := exec.LookPath("ssh"); err != nil {
		t.Skip("needs ssh")
	}
	config := filepath.Join(t.TempDir(), "config")
	if err := os.WriteFile(config, []byte("Host *\nRemoteCommand tmux attach\nRequestTTY yes\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	// With -G, ssh checks the command line and prints its settings instead of connecting.
	h := &Host{Name: "n1", SSH: "root@n1", transport: Access{SSHConfig: config}}
	output, err := exec.CommandContext(t.Context(), "ssh", append(h.sshOptions(), "-G", "--", h.SSH, "true")...).CombinedOutput()
	if err != nil || strings.Contains(string(output), "tmux") {
		t.Errorf("%v: %s", err, output)
	}
}

// A unit without a status text has a shorter line, and is listed too.
func TestUnits(t *testing.T) {
	output := ScriptOutput{
		"config 5f2c", "unit nats active no 0 ", "unit authcallout active program 0 answering",
		"unit membership failed no 3 not ready: no lease", "placed /etc/unibus/node.env",
	}
	want := []Unit{
		{Name: "unibus-nats", State: "active", Restarts: "0"},
		{Name: "unibus-authcallout", State: "active", StaleReason: "program", Restarts: "0", Status: "answering"},
		{Name: "unibus-membership", State: "failed", Restarts: "3", Status: "not ready: no lease"},
	}
	if got := output.Units(); !slices.Equal(got, want) {
		t.Errorf("units %+v, want %+v", got, want)
	}
	for i, current := range []bool{true, false, false} {
		if want[i].IsCurrent() != current {
			t.Errorf("%+v: current is %v", want[i], !current)
		}
	}
	if got := output.Get("config"); got != "5f2c" {
		t.Errorf("config %q", got)
	}
	if got := output.Get("fault"); got != "" {
		t.Errorf("fault %q", got)
	}
}

// A file differs if it is missing, or has another content, owner or mode. The
// operator's own file differs only if it is missing.
func TestDiffFiles(t *testing.T) {
	file := func(name, data string) File { return File{Name: name, Mode: 0o755, Data: []byte(data)} }
	sum := func(data string) string { return file("", data).checksum() }
	local := file("nats/conf.d/local.conf", "c")
	local.CreateOnly = true
	changes := diffFiles([]File{
		file("authcallout.env", "a"), file("creds/issuer.nk", "b"), local, file("tls/api.key", "d"), file("/usr/bin/unibusctl", "e"),
	}, map[string]remoteFile{
		"/etc/unibus/authcallout.env":        {sum("a0"), "640", "root:root"},
		"/etc/unibus/creds/issuer.nk":        {sum("b"), "644", "root:root"},
		"/etc/unibus/nats/conf.d/local.conf": {sum("c0"), "600", "root:root"},
		"/usr/bin/unibusctl":                 {sum("e"), "755", "root:root"},
	})
	var got []string
	for _, c := range changes {
		got = append(got, c.Action+" "+c.Target.Path)
	}
	want := []string{"replace /etc/unibus/authcallout.env", "owner /etc/unibus/creds/issuer.nk", "create /etc/unibus/tls/api.key"}
	if !slices.Equal(got, want) {
		t.Errorf("changes %q, want %q", got, want)
	}
}

// Changes that would leave less than the spare space are refused, also if
// /var/lib, /usr and /etc are on one file system.
func TestChangesRequireFreeSpace(t *testing.T) {
	const mib = 1 << 20
	h := &Host{Name: "n1"}
	program := File{Name: "/usr/bin/unibusctl", Data: make([]byte, 10*mib)}
	p := &Probe{
		Changes:   []Change{{File: program, Target: program.Target(), Action: "create"}},
		FreeBytes: map[string]int64{"/usr": 200 * mib, "/etc": 200 * mib, "/var/lib": 30*mib + minFreeBytes},
	}
	if err := h.CheckDeployable(p); err != nil {
		t.Errorf("refused: %v", err)
	}
	p.FreeBytes["/var/lib"]--
	if err := h.CheckDeployable(p); err == nil {
		t.Error("one byte less is accepted")
	}
	p.FreeBytes["/var/lib"], p.FreeBytes["/usr"] = 200*mib, 10*mib
	if err := h.CheckDeployable(p); err == nil {
		t.Error("a full /usr is accepted")
	}
}

// If the last change was new certificates, a rollback changes nothing until somebody
// names a backup. An interrupted renewal keeps its first id when it is repeated.
func TestRollbackAfterNewCertificates(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"systemctl", "systemd-sysusers", "systemd-tmpfiles", "sync"} {
		if err := os.WriteFile(filepath.Join(dir, name),
			[]byte("#!/bin/sh\n[ \"$2\" != is-active ] || [ \"$3\" = unibus-nats.service ]\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	cmd := exec.CommandContext(t.Context(), "sh", "-s", dir)
	cmd.Stdin = strings.NewReader(nodeScript + `
		base=$1/deploy incoming=$1/deploy/incoming file=$1/file
		bring() (
			mkdir -p "$base/backups" "$incoming/tree$(dirname "$file")"
			echo "$2" >"$incoming/tree$file"
			echo "$(sum "$incoming/tree$file") 0600 $(id -u):$(id -g) $file" >"$incoming/manifest"
			"$@" >/dev/null
		)
		bring place 1
		entries ""
		(renewal=yes && backup 2 "$file") >/dev/null
		bring renew 3
		(entries "") || entries 1
		(renewal=yes && backup 4 "$file") >/dev/null
		bring place 5
		(entries "") | head -n 1`)
	said, err := cmd.CombinedOutput()
	installed := "backup 1\nabsent " + dir + "/file\nruns unibus-nats\n"
	want := installed + "fault the last change was new certificates: --to 2 restores the old ones, --to 1 undoes the last stage\n" + installed + "backup 4\n"
	if err != nil || string(said) != want {
		t.Errorf("%v, it says\n%swant\n%s", err, said, want)
	}
}

// In a directory of this machine, InstallChanges keeps the replaced files in a backup that
// only their owner can read, and changes nothing else.
func TestInstallBacksUpReplacedFiles(t *testing.T) {
	local := t.TempDir()
	etc := filepath.Join(local, "n1", "etc")
	files := []File{
		{Name: "tls/server.crt", Mode: 0o644, Data: []byte("old")},
		{Name: "tls/client-ca.crt", Mode: 0o644, Data: []byte("same")},
	}
	if _, err := Install(files, etc); err != nil {
		t.Fatal(err)
	}
	hosts, err := Hosts(&inventory.Inventory{Nodes: []inventory.Node{{Name: "n1"}}}, Access{Local: local})
	if err != nil {
		t.Fatal(err)
	}
	files[0].Data = []byte("new")
	files = append(files, File{Name: "tls/server.key", Mode: 0o600, Data: []byte("key")})
	changes, err := hosts[0].Compare(t.Context(), files)
	if got := Names(changes); err != nil || !slices.Equal(got, []string{"tls/server.crt", "tls/server.key"}) {
		t.Fatalf("%q differ: %v", got, err)
	}
	const id = "20260301T120000.000Z"
	if _, err := (LockedHost{hosts[0]}).InstallChanges(t.Context(), "renew", changes, id); err != nil {
		t.Fatal(err)
	}
	if left, err := hosts[0].Compare(t.Context(), files); err != nil || len(left) > 0 {
		t.Errorf("%q differ still: %v", Names(left), err)
	}
	kept := filepath.Join(local, "n1", "backups", id, "tls")
	if data, err := os.ReadFile(filepath.Join(kept, "server.crt")); err != nil || string(data) != "old" {
		t.Errorf("the backup has %q: %v", data, err)
	}
	if info, err := os.Stat(filepath.Join(kept, "server.crt")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("mode of the backup: %v, %v", info, err)
	}
	if entries, err := os.ReadDir(kept); err != nil || len(entries) != 1 {
		t.Errorf("the backup has %v: %v", entries, err)
	}
}

// InstallChanges changes no file before everything that it replaces is kept.
func TestInstallChangesNothingWithoutBackup(t *testing.T) {
	local := t.TempDir()
	files := []File{
		{Name: "tls/server.crt", Mode: 0o644, Data: []byte("old")},
		{Name: "nats/nats-server.conf", Mode: 0o644, Data: []byte("old")},
	}
	if _, err := Install(files, filepath.Join(local, "n1", "etc")); err != nil {
		t.Fatal(err)
	}
	hosts, err := Hosts(&inventory.Inventory{Nodes: []inventory.Node{{Name: "n1"}}}, Access{Local: local})
	if err != nil {
		t.Fatal(err)
	}
	files[0].Data, files[1].Data = []byte("new"), []byte("new")
	changes, err := hosts[0].Compare(t.Context(), files)
	if err != nil {
		t.Fatal(err)
	}
	const id = "20260301T120000.000Z"
	backup := filepath.Join(local, "n1", "backups", id)
	if err := os.MkdirAll(backup, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(backup, "tls"), nil, 0o600); err != nil { // where a directory must be
		t.Fatal(err)
	}
	if _, err := (LockedHost{hosts[0]}).InstallChanges(t.Context(), "place", changes, id); err == nil {
		t.Error("there is no backup, and no error")
	}
	if data, err := os.ReadFile(filepath.Join(hosts[0].EtcDir, "nats/nats-server.conf")); err != nil || string(data) != "old" {
		t.Errorf("%q, %v", data, err)
	}
}

// hostWithFakeSSH puts a program ssh into the PATH. It runs shell, which gets what ssh would run on
// the node as $command, and the script on stdin.
func hostWithFakeSSH(t *testing.T, shell string) *Host {
	t.Helper()
	dir := t.TempDir()
	text := "#!/bin/sh\nfor command; do :; done\n" + shell + "\n"
	if err := os.WriteFile(filepath.Join(dir, "ssh"), []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	return &Host{Name: "n1", SSH: "root@n1"}
}

// Run works with any login shell, whatever the shell's profile prints. If the login fails, the error includes the
// machine's message.
func TestLoginShells(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("the script needs root")
	}
	for _, shell := range []string{"sh", "bash", "zsh", "fish", "csh", "tcsh"} {
		if _, err := exec.LookPath(shell); err != nil {
			continue
		}
		h := hostWithFakeSSH(t, `printf 'Welcome!\nfault you have mail\nend'; `+shell+` -c "$command"; echo Goodbye`)
		output, err := h.Run(t.Context(), "contents", "/etc/hostname")
		if err != nil || len(output) != 1 || !strings.HasPrefix(output[0], "content /etc/hostname ") {
			t.Errorf("%s: %q, %v", shell, output, err)
		}
	}
	for said, want := range map[string]string{
		`echo 'Please login as the user "ubuntu" rather than the user "root".'; echo; echo '** WARNING: no post-quantum key exchange' >&2; exit 142`: `n1: Please login as the user "ubuntu" rather than the user "root".`,
		`echo 'This account is currently not available.'; exit 1`:                                                                                    "n1: ssh failed: This account is currently not available.",
		`echo 'root@n1: Permission denied (publickey).' >&2; exit 255`:                                                                               "n1 is not reached by ssh root@n1: root@n1: Permission denied (publickey).",
	} {
		if _, err := hostWithFakeSSH(t, said).Run(t.Context(), "contents"); err == nil || err.Error() != want {
			t.Errorf("%v, want %s", err, want)
		}
	}
}

// Services can read what a stage installs, whatever the umask of root is, also where an
// earlier stage has made the directory for root alone.
func TestModesOfDirectories(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("the script needs root")
	}
	dir := t.TempDir()
	lib := dir + "/usr/lib/unibus"
	put := nodeScript + "incoming=" + dir + "/in\nput 0755 root:root " + lib + "/nats-server\nput 0644 root:root " + dir + "/usr/share/unibus/x.conf\n"
	for _, file := range []string{lib + "/nats-server", dir + "/usr/share/unibus/x.conf"} {
		if err := os.MkdirAll(filepath.Dir(dir+"/in/tree"+file), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(dir+"/in/tree"+file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.MkdirAll(lib, 0o750); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "umask 077; exec sh -s")
	cmd.Stdin = strings.NewReader(put)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, made := range []string{lib, dir + "/usr/share/unibus", dir + "/usr/share"} {
		if info, err := os.Stat(made); err != nil || info.Mode().Perm() != 0o755 {
			t.Errorf("%s: %v, %v", made, info.Mode(), err)
		}
	}
}

// The name of a stream reaches the node's program as one word, and an error that quotes it comes back as it is.
func TestStreamNamesStayTextOnANode(t *testing.T) {
	dir := t.TempDir()
	runuser := "#!/bin/sh\nshift 4\nprintf '%s ' \"$#\" \"$@\" '\\c\\n'\nexit 1\n"
	if err := os.WriteFile(filepath.Join(dir, "runuser"), []byte(runuser), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	h := hostWithFakeSSH(t, "sed 's|/usr/lib/unibus/nats-server|true|' | sh -s") // the node's configuration is valid
	_, cleared := (LockedHost{h}).ClearDamage(t.Context(), oddName)
	for verb, err := range map[string]error{
		"clear": cleared, "mark": (LockedHost{h}).ReplaceReplica(t.Context(), oddName), "recover": (LockedHost{h}).OverrideWait(t.Context(), oddName),
	} {
		if want := "n1: 3 store " + verb + " " + oddName + ` \c\n `; err == nil || err.Error() != want {
			t.Errorf("%q, want %q", err, want)
		}
	}
}

const oddName = "shop/a'b\"$(id)`id`;|&\a"

func TestRunChangesNoNode(t *testing.T) {
	h := hostWithFakeSSH(t, "echo end")
	if _, err := h.Run(t.Context(), "empty"); err == nil || !strings.Contains(err.Error(), "without the lock") {
		t.Errorf("a change without the lock: %v", err)
	}
	if _, err := (LockedHost{h}).Change(t.Context(), "empty"); err != nil {
		t.Error(err)
	}
}
