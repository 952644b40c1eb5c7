package promises

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
)

// A page is a promise only as far as it is true. These tests compare the lists in the
// manual with today's programs; test/monitoring does it for metrics.

// wantSameItems fails for everything that only the program or only the page has.
func wantSameItems(t *testing.T, what string, program, page []string) {
	t.Helper()
	if len(program) == 0 {
		t.Errorf("%s: the program has none", what)
	}
	for _, x := range without(program, page) {
		t.Errorf("%s: the page lacks %s", what, x)
	}
	for _, x := range without(page, program) {
		t.Errorf("%s: only the page has %s", what, x)
	}
}

func without(all, these []string) []string {
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(all))), func(x string) bool { return slices.Contains(these, x) })
}

// matches returns for each match in text what the groups of the pattern have found.
func matches(pattern, text string) (found []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		found = append(found, strings.Join(m[1:], ""))
	}
	return found
}

func section(t *testing.T, page, heading string) string {
	t.Helper()
	for h, text := range sections(cluster.ReadRepositoryFile(t, page)) {
		if h == heading {
			return text
		}
	}
	t.Fatalf("%s has no section %q", page, heading)
	return ""
}

// items returns the entries of the lists in a text, each as one line.
func items(text string) []string {
	return matches(`(?m)^- (.*)`, strings.ReplaceAll(text, "\n  ", " "))
}

func todaysManual(t *testing.T) string {
	t.Helper()
	return strings.ReplaceAll(run(t, cluster.Binaries(t), "unibusctl", "manual"), `\-`, "-")
}

// settings.md has each variable that sets a flag, with its default.
func TestSettingsAreDocumented(t *testing.T) {
	t.Parallel()
	const page = "docs/operate/settings.md"
	// No flag corresponds to this variable, so the introduction describes it.
	unlisted := map[string]string{"unibusctl": strings.Join(matches("(`UNIBUS_CREDENTIAL`)", section(t, page, "Configure unibusctl")), "")}
	for _, program := range []string{"unibus-membership", "unibus-authcallout", "unibusctl"} {
		help, text := todaysManual(t), section(t, page, program)
		if program != "unibusctl" {
			help, text = run(t, cluster.Binaries(t), program, "-h"), section(t, page, "Both services")+text
		}
		var has []string
		for _, usage := range matches(`(.*\(\$[A-Z].*)`, help) {
			variables := matches(`\$((?:UNIBUS|NATS)_\w+)`, usage)
			if d := defaultPattern.FindStringSubmatch(usage); d != nil {
				variables[0] += "=" + d[1]
			}
			has = append(has, variables...)
		}
		wantSameItems(t, "settings of "+program, has, matches("`((?:UNIBUS|NATS)_.+?)`", strings.Join(items(text), "\n")+unlisted[program]))
	}
}

func TestCommandsAreDocumented(t *testing.T) {
	t.Parallel()
	listed := matches(`(?m)^### unibusctl (.*)`, cluster.ReadRepositoryFile(t, "docs/reference/commands.md"))
	wantSameItems(t, "commands", matches(`(?m)^\.SS "unibusctl (.*) \[flags\]`, todaysManual(t)), listed)
}

func TestExitCodesAreDocumented(t *testing.T) {
	t.Parallel()
	text := section(t, "docs/reference/commands.md", "Exit codes")
	wantSameItems(t, "exit codes of unibusctl",
		matches(`(?m)^\.B "(\d+: .*)`, strings.ReplaceAll(todaysManual(t), "\"\n", ": ")), items(strings.ReplaceAll(text, "`", "")))
	services := section(t, "docs/reference/commands.md", "Service exit codes")
	wantSameItems(t, "exit codes of the services",
		append(matches(`\texit\w+ += (\d+)`, source(t, cluster.RepositoryFile("services"))), "0"), matches(`(\d+)`, services))
}

// json-output.md has each field in the source of unibusctl, and no other. Whether it stands under the
// right command is known only of those that TestOutput and TestPages see.
func TestFieldsAreDocumented(t *testing.T) {
	t.Parallel()
	others := []string{ // the browser, and formats of files
		"ui/", "access/consequence/", "rooms/ntfy/", "rooms/forward/", "access/accessfile/", "data/backup/file.go", "join/context.go", "access/auditexport/",
		"data/backup/account_part.go", "data/backup/scheduled.go", "data/streamio/",
		"data/migrate/oldconf/", "data/migrate/streamcopy/ledger.go",
		"access/grantcheck/streams.go", "ops/compare/app_info.go", "ops/compare/app_losses.go", "ops/balance/balance.go", "ops/survivor/streams.go", // responses of servers and nodes
		"proxy/protocol.go", "proxy/replicas.go", "proxy/credential.go", "streamclient/client.go", "streamclient/obstacles.go", // NATS, and the claims of a token
		"ops/applied/items.go", "ops/applied/record.go", "ops/deploy/level.go", "ops/rebuild/progress.go", // stored on nodes, in programs, between runs
		"ops/operation/unfinished.go", "data/migrate/streamcopy/shared.go", "data/migrate/streamcopy/downtime.go",
		"data/migrate/oldcluster/", "data/migrate/streamcopy/stream.go",
		"data/backup/cursors.go", "data/backup/restore_cursors.go", "join/sso_inspect.go", "ops/local/configure.go", "ops/local/describe.go", "ops/local/proc/process.go", "ops/local/state.go",
		"data/backup/prune.go", "ops/local/conversion.go", // stored in a backup, and a response of a server
	}
	for i := range others {
		others[i] = "internal/" + others[i]
	}
	own := source(t, cluster.RepositoryFile("cli/unibusctl"), others...) + source(t, cluster.RepositoryFile("internal/natsd/replica"), "pull.go") + // a request
		source(t, cluster.RepositoryFile("internal/control/rescue"), "cursor.go", "node_state.go") // stored records
	printed := matches(`json:"(\w+)`, own)
	for _, literal := range matches(`(?:map\[string\]any|Print\(map\[string\]string){(.*)`, own) {
		printed = append(printed, matches(`"([a-z_]+)":`, literal)...)
	}
	_, text, _ := strings.Cut(cluster.ReadRepositoryFile(t, "docs/reference/json-output.md"), "\n## Changes")
	listed := today.schemas(t).outlineFields(text)
	all := source(t, cluster.RepositoryFile("cli/unibusctl")) + source(t, cluster.RepositoryFile("bus")) +
		source(t, cluster.RepositoryFile("services")) + source(t, cluster.RepositoryFile("internal"))
	for _, name := range without(printed, listed) {
		t.Errorf("the page lacks %s", name)
	}
	for _, name := range without(listed, matches(`"([\w-]+)[",]`, all)) {
		t.Errorf("only the page has %s", name)
	}
}
