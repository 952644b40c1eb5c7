package accessfile

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// repeatNumbered joins n copies of format, in which %[1]d stands for the number of the copy.
func repeatNumbered(format string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, i, i+1)
	}
	return b.String()
}

// parseMeasured parses text, and returns how many MiB that allocated in total, which bounds the peak too.
func parseMeasured(text string) (f File, mib uint64, err error) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f, err = Parse(strings.NewReader(text))
	runtime.ReadMemStats(&after)
	return f, (after.TotalAlloc - before.TotalAlloc) >> 20, err
}

func TestOversizedStructuresAreRejected(t *testing.T) {
	const overridden = "version: 3\nusers: {}\n<<:\n  users:\n" // the decoder skips what follows
	for name, c := range map[string]struct{ text, want string }{
		"cyclic alias": {overridden + "    ann: &a {bob: *a}", "limit of 64 levels"},
		"cyclic list":  {"tests: &a [*a, *a]", "limit of 64 levels"},
		"deep lists":   {"users: " + strings.Repeat("[", 100) + strings.Repeat("]", 100), "limit of 64 levels"},
		"nested aliases": {
			overridden + "    l0: &l0 x\n" + repeatNumbered("    l%[2]d: &l%[2]d ["+strings.Repeat("*l%[1]d, ", 9)+"]\n", 12), "limit of 800000 values",
		},
		"repeated text":    {"a: &a " + strings.Repeat("x", 1<<20) + "\nb: [" + strings.Repeat("*a, ", 100) + "]", "limit of 16 MiB"},
		"flow list":        {"tests: [" + strings.Repeat("a,", 7<<20) + "]", "limit of 800000 values"},
		"block list":       {"tests:\n" + strings.Repeat("-\n", 7<<20), "limit of 800000 values"},
		"many names":       {"users: {" + repeatNumbered("u%d-%d,", 200_001) + "}", "limit of 200000 users"},
		"many tests":       {"tests: {ann: [" + strings.Repeat("can publish ops,", maxTests+1) + "]}", "limit of 100000 tests"},
		"anchors and tags": {"users: {" + repeatNumbered("&a%d !t u%d,", 300_000) + "}", "limit of 800000 values"},
		"long name":        {"? " + strings.Repeat("x", 1<<20) + "\n: 1", "limit of 4096 bytes"},
		"comments":         {strings.Repeat("#\n\n", 5<<20), "limit of 800000 values"},
		"directives":       {repeatNumbered("%%TAG !t%d! x%d\n", 10) + "---\nusers: {}", "%TAG"},
		"repeated user":    {"users:\n" + strings.Repeat("  ann: {}\n", 3), `line 3: mapping key "ann" already defined at line 2`},
		"repeated field":   {"!!null\n" + strings.Repeat("version: 3\n", 3), "already defined"},
		"one duplicate":    {"rooms:\n" + repeatNumbered("  r%d-%d: {}\n", 50) + "  r0-1: {}", "already defined at line 2"},
		"unknown fields":   {repeatNumbered("f%d: %d\n", 50_000), "and 49995 more"},
	} {
		_, mib, err := parseMeasured(c.text)
		if err == nil || !strings.Contains(err.Error(), c.want) || mib > 200 {
			t.Errorf("%s: got %.200v after allocating %d MiB, want an error with %q", name, err, mib, c.want)
		}
		// Reporting every pair of duplicates would take quadratic time and memory.
		if strings.Count(fmt.Sprint(err), "already defined") > 1 {
			t.Errorf("%s: more than the first duplicate is reported: %v", name, err)
		}
	}
}

func TestManyUsersTakeLinearMemory(t *testing.T) {
	parseUsers := func(n int) uint64 {
		f, mib, err := parseMeasured("version: 3\nusers:\n" + repeatNumbered("  u%d: {generate_key: true, machine: true} # %d\n", n) +
			"accounts:\n  shop:\n    users:\n" + repeatNumbered("      u%d: {presets: [call:s%d]}\n", n))
		if err != nil || len(f.Users) != n || len(f.Accounts["shop"].Users) != n {
			t.Fatalf("%d users: got %d, %v", n, len(f.Users), err)
		}
		return mib
	}
	if small, large := parseUsers(5_000), parseUsers(50_000); large > 12*small || large > 400 {
		t.Errorf("5,000 users allocate %d MiB, and 50,000 allocate %d MiB", small, large)
	}
}

func TestKeyFilesAreLimited(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "keys.json"), []byte(strings.Repeat(" ", MaxKeyFileBytes+1)), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := ParseNamed(filepath.Join(dir, "access.yaml"), strings.NewReader("version: 3\nissuers: {ci: {keys: keys.json}}"))
	if !strings.Contains(fmt.Sprint(err), "limited to 1 MiB in total") {
		t.Errorf("got %v", err)
	}
}

func TestMergeBuildsNoTreeUntilAMistakeIsLocated(t *testing.T) {
	var parts []File
	for _, name := range []string{"a", "b", "c"} {
		part, err := ParseNamed(name, strings.NewReader(fmt.Sprintf(
			"version: 3\nusers:\n  %s: {}\ninvites:\n- handles: %[1]s1-*\n- handles: %[1]s2-*\ntests:\n  %[1]s: can publish ops", name)))
		if err != nil {
			t.Fatal(err)
		}
		parts = append(parts, part)
	}
	f, err := Merge(parts...)
	if err != nil || slices.ContainsFunc(parts, func(part File) bool { return part.source.root != nil }) {
		t.Fatalf("Merge has kept a tree, or failed: %v", err)
	}

	got := f.Locate([]any{"users", "b", "role"}) + f.Locate([]any{"invites", 5}) + f.AtLine(f.Tests[0].Line) + f.AtLine(f.Tests[1].Line)
	if want := "b:3: c:6: a:8: b:8: "; got != want {
		t.Errorf("got the positions %q, want %q", got, want)
	}
}

func TestManyUsersWithPatternsAreWithinTheLimits(t *testing.T) {
	const n = 50_000
	f, err := Parse(strings.NewReader("version: 3\nusers:\n" + repeatNumbered("  u%[1]d: {generate_key: true, machine: true}\n", n) +
		"accounts:\n  shop:\n    users:\n" + repeatNumbered("      u%d: {publish: {allow: [a%d, b]}, subscribe: {allow: [c, d]}}\n", n)))
	if err != nil || len(f.Users) != n {
		t.Errorf("got %d users and %v", len(f.Users), err)
	}
}

func FuzzParseAccessFile(f *testing.F) {
	f.Add("version: 3\nusers: {ann: &a {role: admin}, bob: {<<: *a, machine: true}}\naccounts: {shop: {users: {ann: owner, bob: full}}}\n")
	f.Add("version: 3\nrooms:\n  ops:\n    durable: true\n    members: {ann: owner}\n")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := Parse(strings.NewReader(text)); err != nil && bus.CodeOf(err) != bus.Invalid {
			t.Errorf("the error has the code %q: %v", bus.CodeOf(err), err)
		}
	})
}
