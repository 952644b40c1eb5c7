package violations

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

var (
	aliceKey    = bus.UserKey{1}.NKey()
	bobKey      = bus.UserKey{2}.NKey()
	serverStart = time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)
)

// violationLine formats a line as nats-server does.
func violationLine(port, cid int, account, key, subject string) string {
	return fmt.Sprintf(`[17] 2027/01/31 12:00:00.000001 [ERR] 192.0.2.7:%d - cid:%d - "job" - "APP_%s/user:%s" - Publish Violation - Subject %q`,
		port, cid, account, key, subject)
}

// newWatcher returns a Watcher whose log is open, and whose server has alice in shop as connection 1 on port 1001, and
// bob in billing as connection 2 on port 1002.
func newWatcher(t *testing.T) *Watcher {
	t.Helper()
	const connection = `{"connections":[{"cid":%d,"ip":"192.0.2.7","port":%d,"account":%q,"authorized_user":%q}]}`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Query().Get("cid") {
		case "1":
			fmt.Fprintf(w, connection, 1, 1001, "APP_shop", aliceKey)
		case "2":
			fmt.Fprintf(w, connection, 2, 1002, "APP_billing", bobKey)
		default:
			fmt.Fprintf(w, `{"start":%q}`, serverStart.Format(time.RFC3339))
		}
	}))
	t.Cleanup(server.Close)
	monitor, err := sys.NewMonitor(server.URL)
	if err != nil {
		t.Fatal(err)
	}

	w := New(Config{Node: "n1", Monitor: monitor, Log: slog.New(slog.DiscardHandler), Now: func() time.Time { return serverStart.Add(time.Hour) }})
	opened := serverStart.Add(time.Minute)
	w.setLogState(logState{openedAt: opened, completeSince: opened})
	return w
}

func reportOf(t *testing.T, w *Watcher, lines ...string) (descriptions []string) {
	for _, line := range lines {
		w.addLine(line, w.cfg.Now())
	}
	for _, v := range w.takeReport(t.Context()).Violations {
		descriptions = append(descriptions, fmt.Sprintf("%s %s %d", v.Account, v.Subject, v.Count))
	}
	slices.Sort(descriptions)
	return descriptions
}

func TestOnlyConfirmedLinesCount(t *testing.T) {
	genuine := violationLine(1001, 1, "shop", aliceKey, "orders.new")
	got := reportOf(t, newWatcher(t),
		genuine, genuine,
		violationLine(1001, 1, "shop", aliceKey, "_INBOX.abc.1"),
		violationLine(1001, 1, "billing", bobKey, "another.user"),
		violationLine(1001, 1, "billing", aliceKey, "another.account"),
		violationLine(1001, 2, "billing", bobKey, "another.address"),
		violationLine(1003, 3, "billing", bobKey, "unknown.connection"),
		"[17] 2027/01/31 12:00:00.000001 [WRN] stream "+violationLine(1002, 2, "billing", bobKey, "inside.another.line"),
	)
	if want := []string{"shop _INBOX.> 1", "shop orders.new 2"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOneConnectionCannotCrowdOutAnother(t *testing.T) {
	var lines []string
	for i := range 10_000 {
		lines = append(lines, violationLine(1001, 1, "shop", aliceKey, fmt.Sprint("flood.", i)))
	}
	got := reportOf(t, newWatcher(t), append(lines, violationLine(1002, 2, "billing", bobKey, "quiet"))...)
	if len(got) != maxLinesPerConnection+1 || got[0] != "billing quiet 1" {
		t.Errorf("got %q", got)
	}
}

func TestReportSaysWhetherViolationsAreSeen(t *testing.T) {
	w := newWatcher(t)
	opened := w.log.openedAt
	for _, step := range []struct {
		name, line string
		at, want   time.Time
	}{
		{"an earlier server's line", "[INF] Server Exiting..", serverStart.Add(-time.Second), time.Time{}},
		{"another program's line", "time=2027-01-31 level=INFO msg=checked", serverStart.Add(time.Second), time.Time{}},
		{"this server's line", "[INF] Server is ready", serverStart.Add(time.Second), opened},
		{"a reload moves the log", "[INF] Reloaded: log_file = /var/lib/unibus/log", opened, time.Time{}},
		{"a reload brings it back", "[INF] Reloaded server configuration (sha256:0)", opened, opened},
		{"a line that can't be checked", violationLine(1003, 3, "shop", aliceKey, "a"), opened, w.cfg.Now()},
	} {
		w.addLine(step.line, step.at)
		if got := w.takeReport(t.Context()).Since; !got.Equal(step.want) {
			t.Errorf("%s: since %v, want %v", step.name, got, step.want)
		}
	}
}

func TestPiecesOfALongJournalLineAreDropped(t *testing.T) {
	var journal strings.Builder
	for _, entry := range []map[string]any{
		{"MESSAGE": "first"},
		{"MESSAGE": "head", "_LINE_BREAK": "line-max"},
		{"MESSAGE": "tail"},
		{"MESSAGE": []int{255}, "_LINE_BREAK": "line-max"},
		{"MESSAGE": "tail of binary text"},
		{"MESSAGE": strings.Repeat("x", maxLineSize), "_LINE_BREAK": "line-max"},
		{"MESSAGE": "tail of an unread entry"},
		{"MESSAGE": "last"},
	} {
		entry["__REALTIME_TIMESTAMP"] = "1800000000000000"
		_ = json.NewEncoder(&journal).Encode(entry)
	}

	var got []string
	err := followJournal(strings.NewReader(journal.String()), func(line string, at time.Time) {
		got = append(got, fmt.Sprint(line, " ", at.Unix()))
	})
	if want := []string{"first 1800000000", "last 1800000000"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q (%v)", got, want, err)
	}
}

func TestFileIsFollowedThroughRotation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "nats.log")
	file, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	_, _ = io.WriteString(file, "an old line\n")

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var got []string
	_ = follow(ctx, path, time.Now, func(line string, _ time.Time) {
		switch got = append(got, line); line {
		case "an old line":
			_, _ = io.WriteString(file, strings.Repeat("x", 2*maxLineSize+1)+"\nappended\n")
		case "appended":
			_ = file.Truncate(0)
			_, _ = io.WriteString(file, "rotated\n")
		case "rotated":
			cancel()
		}
	})
	if want := []string{"an old line", "", "appended", "rotated"}; !slices.Equal(got, want) {
		t.Errorf("got %.40q, want %q", got, want)
	}
}
