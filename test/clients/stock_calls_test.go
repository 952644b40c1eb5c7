package clients

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const callsPage = "docs/rooms/jetstream-calls.md"

// TestStockCalls makes every JetStream call of the stock clients as the owner of a room, and compares the outcomes with
// the tables of the manual. UNIBUS_UPDATE=1 writes the tables. An outcome that callOutcomes does not know fails.
func TestStockCalls(t *testing.T) {
	tier.Long(t)
	tools := stockTools(t)
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	w.MustRun(t, "room", "create", "foreign", "--durable")
	var mu sync.Mutex
	tables := map[string]string{}
	t.Run("all", func(t *testing.T) {
		for _, c := range installedClients(t, tools) {
			t.Run(c.room, func(t *testing.T) {
				t.Parallel()
				table := callsTable(t, tryCalls(t, w.In(t), tools, c))
				mu.Lock()
				defer mu.Unlock()
				tables[c.name] = table
			})
		}
	})
	page := cluster.ReadRepositoryFile(t, callsPage)
	for name, table := range tables {
		section := regexp.MustCompile(`(?m)^## ` + regexp.QuoteMeta(name) + `\n\n(\|.*\n)*`)
		if section.FindString(page) != "## "+name+"\n\n"+table && os.Getenv("UNIBUS_UPDATE") == "" {
			t.Errorf("%s has another table for %s than this one:\n%s", callsPage, name, table)
		}
		page = section.ReplaceAllLiteralString(page, "## "+name+"\n\n"+table)
	}
	if os.Getenv("UNIBUS_UPDATE") != "" {
		if err := os.WriteFile(cluster.RepositoryFile(callsPage), []byte(page), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// tryCalls returns what each call of a client says: "works", "finds nothing", or its error.
func tryCalls(t *testing.T, w *team.World, tools string, c exampleClient) map[string]string {
	u := addStockUser(t, w, c.room+"-owner")
	w.MustRun(t, "room", "create", c.room, "--durable", "--owner", u.Name)
	g := newGoCalls(t, w, u, c.room)
	for range 5 {
		orFatal(g.js.Publish(t.Context(), g.to, []byte("stored")))(t)
	}
	switch {
	case c.lang == "sh":
		return g.tryCLI(u)
	case c.lang == "go" && c.block == 0:
		return g.tryCurrentAPI()
	case c.lang == "go":
		return g.tryOlderAPI(protocol.JetStreamPrefix(u.Key()))
	}
	code := cluster.ReadRepositoryFile(t, "test/clients/testdata/clients/calls."+map[string]string{"js": "mjs", "python": "py"}[c.lang])
	cmd, stderr := u.command(t.Context(), c.command(t, tools, code)), new(strings.Builder)
	cmd.Stderr = stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %s%s", err, out, stderr)
	}
	outcomes := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, outcome, _ := strings.Cut(strings.TrimSpace(line), "\t")
		outcomes[name] = outcome
	}
	return outcomes
}

// cliCalls has the arguments of each JetStream command of the nats CLI, and after a bar a text that its success prints.
// STREAM, TO and OF stand for the stream, the subject for publishing and the filter.
var cliCalls = map[string]string{
	"account info": "|JetStream Account Information", "account report": "statistics|", "account tls": "|TLS",
	"stream add": "new --subjects new --defaults|", "stream edit": "STREAM --max-msgs 1 -f|", "stream rm": "STREAM -f|",
	"stream purge": "STREAM -f|", "stream copy": "STREAM new --subjects new|", "stream rmm": "STREAM 1 -f|", "stream seal": "STREAM -f|",
	"stream cluster": "step-down STREAM -f|",
	"stream ls":      "|STREAM", "stream report": "|STREAM", "stream find": "--names|STREAM", "stream info": "STREAM|Messages",
	"stream state": "STREAM|Messages", "stream subjects": "STREAM|store.", "stream get": "STREAM --last-for OF|store.",
	"stream gaps": "STREAM -f|No deleted", "stream view": "STREAM|stored", "stream graph": "STREAM|Messages",
	"consumer add": "STREAM new --pull --defaults|new", "consumer edit": "STREAM pull --description changed -f|changed",
	"consumer copy": "STREAM pull new|new", "consumer rm": "STREAM pull -f|", "consumer ls": "STREAM|pull", "consumer find": "STREAM|pull",
	"consumer info": "STREAM pull|Ack Policy", "consumer state": "STREAM pull|Unprocessed", "consumer report": "STREAM|pull",
	"consumer next": "STREAM pull|stored", "consumer graph": "STREAM pull|Messages Pending",
	"consumer pause": "STREAM pull 1h -f|", "consumer resume": "STREAM pull -f|", "consumer reset": "STREAM pull -f|",
	"consumer unpin": "STREAM pull group -f|", "consumer cluster": "step-down STREAM pull -f|",
	"pub --jetstream": "TO x|Stored", "sub --stream": "STREAM --all --count 1|stored", "sub --last": "OF --count 1|store.",
	"kv add": "b|", "kv edit": "b|", "kv put": "b k v|", "kv get": "b k|", "kv create": "b k v|", "kv update": "b k v 1|",
	"kv del": "b k -f|", "kv purge": "b k -f|", "kv history": "b k|", "kv revert": "b k 1 --force|", "kv info": "b|", "kv watch": "b|",
	"kv ls": "|No Key-Value", "kv compact": "b -f|",
	"object add": "b|", "object edit": "b|", "object put": "b /etc/hostname|", "object del": "b -f|", "object get": "b k|",
	"object info": "b|", "object ls": "|No Object Store", "object seal": "b -f|", "object watch": "b|",
}

func (g *goCalls) tryCLI(u stockUser) map[string]string {
	for _, noun := range []string{"account", "stream", "consumer", "kv", "object"} {
		help, _ := exec.Command(cluster.NatsCLI(g.t), noun, "--help").CombinedOutput()
		for _, m := range regexp.MustCompile(`(?m)^  (`+noun+` [a-z-]+)`).FindAllStringSubmatch(string(help), -1) {
			if _, ok := cliCalls[m[1]]; !ok {
				g.t.Errorf("nats %s is not tried", m[1])
			}
		}
	}
	fill := strings.NewReplacer("STREAM", g.stream, "TO", g.to, "OF", "'"+g.of+"'")
	for name, call := range cliCalls {
		args, want, _ := strings.Cut(fill.Replace(call), "|")
		g.try(name, func(ctx context.Context, _ jetstream.Consumer) error {
			words := []string{"sh", "-c", "nats " + name + " " + args}
			interactive := strings.HasSuffix(name, "view") || strings.HasSuffix(name, "graph")
			if interactive { // these need a terminal, and do not end
				words = []string{"script", "-qec", "stty rows 50 cols 120; " + words[2], "/dev/null"}
			}
			out, err := u.command(ctx, words).CombinedOutput()
			switch {
			case (err != nil && !interactive) || !strings.Contains(string(out), want):
				return fmt.Errorf("%s: %w", out, err)
			case name == "stream seal" && !orFatal(g.js.Stream(ctx, g.stream))(g.t).CachedInfo().Config.Sealed:
				return errors.New("ignores the refusal")
			case strings.HasPrefix(want, "No ") && name != "stream gaps":
				return errNothingFound
			}
			return nil
		})
	}
	return g.outcomes
}

// callOutcomes are the rows of a table, and what a call says in each.
var callOutcomes = []struct{ row, pattern string }{
	{"works", `^works$`},
	{"finds nothing", `^finds nothing$`},
	{"fails: wrong last sequence", `wrong last sequence`},
	{"fails: the header is not supported", `is not supported in rooms`},
	{"fails: the call is not available in unibus", `is not available in unibus`},
	{"fails: bucket or stream not found", `(bucket|stream) not found|BucketNotFoundError`},
	{"fails: the consumer is not paused or pinned", `consumer is not (paused|a pinned)`},
	{"fails: permissions violation", `(?i)permissions violation`},
	{"changes nothing, and the client ignores the refusal", `^ignores the refusal$`},
	{"times out", `(?i)timeout|deadline exceeded`},
}

func callsTable(t *testing.T, outcomes map[string]string) string {
	rows := make([][]string, len(callOutcomes))
	for _, name := range slices.Sorted(maps.Keys(outcomes)) {
		i := slices.IndexFunc(callOutcomes, func(o struct{ row, pattern string }) bool {
			return regexp.MustCompile(o.pattern).MatchString(outcomes[name])
		})
		if i < 0 {
			t.Errorf("%s: %q does not say why", name, outcomes[name])
			continue
		}
		call, variant, _ := strings.Cut(name, " (")
		rows[i] = append(rows[i], strings.TrimSuffix("`"+call+"` ("+variant, " ("))
	}
	table := "| outcome | calls |\n|---|---|\n"
	for i, calls := range rows {
		if len(calls) > 0 {
			table += "| " + callOutcomes[i].row + " | " + strings.Join(calls, ", ") + " |\n"
		}
	}
	return table
}
