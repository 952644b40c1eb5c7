package serverlog

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/logline"
)

var aliceKey = bus.UserKey{1}.NKey()

// logLine formats a line about alice as nats-server does: the client's name becomes part of the format.
func logLine(clientName, format string, args ...any) string {
	prefix := fmt.Sprintf("[17] 2027/01/31 12:00:00.000001 [ERR] 192.0.2.7:4711 - cid:9 - %q - %q - ", clientName, "APP_shop/user:"+aliceKey)
	return fmt.Sprintf(prefix+format, args...)
}

func TestJournalIsCounted(t *testing.T) {
	line := func(at string) string {
		return "log " + at + " n1 sh[17]: " + logLine("job", "Publish Violation - Subject %q", "a")
	}
	l := nodeLog{node: "n1", since: time.Unix(1_800_000_001, 0), entries: tally{}}
	l.addJournal(remote.ScriptOutput{"log lation - cut", line("1800000000.000000"), line("1800000001.500000"), line("1800000002.000000")})
	for _, e := range l.entries {
		if e.Count != 2 || e.Last.Sub(e.First) != 500*time.Millisecond || e.Node != "n1" {
			t.Errorf("%+v", e)
		}
	}
	if len(l.entries) != 1 || l.isTruncated {
		t.Errorf("%+v", l)
	}
}

func TestDropIsCountedOnce(t *testing.T) {
	pending := logLine("job", "Slow Consumer Detected: MaxPending of 67108864 Exceeded")
	deadline := logLine("job", "Slow Consumer Detected: WriteDeadline of 10s exceeded with 9 chunks of 524311 total bytes.")
	l := nodeLog{node: "n1", entries: tally{}}
	for _, step := range []struct {
		line string
		want int
	}{
		{pending, 1},
		{deadline, 1},
		{strings.Replace(deadline, "cid:9", "cid:10", 1), 2},
		{strings.Replace(pending, ":4711", ":4712", 1), 3},
	} {
		l.addLine(step.line, time.Unix(1_800_000_000, 0))
		if got := l.entries[tallyKey{kind: logline.SlowConsumer, client: aliceKey, account: "APP_shop"}].Count; got != step.want {
			t.Errorf("%d drops, want %d, after %s", got, step.want, step.line)
		}
	}
}

// A node without a log is named, and the logs of the other nodes are read, including what a rotation has moved.
func TestReadFiles(t *testing.T) {
	dir := t.TempDir()
	inventory := &inventory.Inventory{Nodes: []inventory.Node{{Name: "n1"}, {Name: "n2"}}}
	for _, sub := range []string{"n1/etc/tls", "n1/log", "n2/etc/tls"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"nats.log", "nats.log.1"} {
		text := "noise\n" + logLine("job", "Publish Violation - Subject %q", "a") + "\n"
		if err := os.WriteFile(filepath.Join(dir, "n1", "log", name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	hosts, err := remote.Hosts(inventory, remote.Access{Local: dir})
	if err != nil {
		t.Fatal(err)
	}
	report, err := Read(t.Context(), hosts, time.Time{})
	if err == nil || fmt.Sprint(report.Missing) != "[n2]" || len(report.Entries) != 1 || report.Entries[0].Count != 2 {
		t.Errorf("%+v, %v", report, err)
	}
}

// The node's script passes on only the wanted lines of the journal, whatever else a client has got into it.
func TestReadJournal(t *testing.T) {
	dir := t.TempDir()
	violation := "1800000001.000000 n1 sh[17]: " + logLine("job\xff", "Publish Violation - Subject %q", "a")
	for name, text := range map[string]string{
		"journal":    "1800000001.000000 n1 sh[17]: noise\n" + violation + "\nfault Violation - \nend\n" + violation + "\n",
		"ssh":        "#!/bin/sh\nexec sh -s\n",
		"journalctl": "#!/bin/sh\ncase \"$*\" in *'--since @1800000000 '*) cat \"${0%/*}/journal\" ;; esac\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
	hosts, err := remote.Hosts(&inventory.Inventory{Nodes: []inventory.Node{{Name: "n1", SSH: "n1.invalid"}}}, remote.Access{})
	if err != nil {
		t.Fatal(err)
	}
	report, err := Read(t.Context(), hosts, time.Unix(1_800_000_000, 0))
	if err != nil || len(report.Entries) != 1 || report.Entries[0].Count != 2 {
		t.Errorf("%+v, %v", report, err)
	}
}

// A server that logs elsewhere counts as missing, and not as one without faults.
func TestLogElsewhereIsMissing(t *testing.T) {
	for conf, want := range map[string]string{
		`log_file: "/var/log/a b.log"`:            "log_file: /var/log/a b.log",
		"debug: false; LogFile = x.log # comment": "logfile: x.log",
		`remote_syslog "udp://logs.invalid:514"`:  "remote_syslog",
		"include more.conf":                       "syslog: true",
		"logtime: false":                          "logtime",
		"# once, log_file: x\nsyslog: false":      "",
		"logfile_size_limit: 1MB\nlogtime: true":  "",
		"include local.conf":                      "",
	} {
		dir := t.TempDir()
		if err := os.CopyFS(dir, fstest.MapFS{
			"n1/log/nats.log":               {},
			"n1/etc/tls/server.crt":         {},
			"n1/etc/nats/conf.d/local.conf": {Data: []byte(conf)},
			"n1/etc/nats/conf.d/more.conf":  {Data: []byte("syslog: true")},
		}); err != nil {
			t.Fatal(err)
		}
		hosts, err := remote.Hosts(&inventory.Inventory{Nodes: []inventory.Node{{Name: "n1"}}}, remote.Access{Local: dir})
		if err != nil {
			t.Fatal(err)
		}
		report, err := Read(t.Context(), hosts, time.Time{})
		if (len(report.Missing) == 0) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: missing %v: %v, want %q", conf, report.Missing, err, want)
		}
	}
}
