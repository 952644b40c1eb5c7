package accessfile

import (
	"fmt"
	"runtime"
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
		"repeated text":  {"a: &a " + strings.Repeat("x", 1<<20) + "\nb: [" + strings.Repeat("*a, ", 100) + "]", "limit of 16 MiB"},
		"flow list":      {"tests: [" + strings.Repeat("a,", 7<<20) + "]", "limit of 800000 values"},
		"block list":     {"tests:\n" + strings.Repeat("-\n", 7<<20), "limit of 800000 values"},
		"many names":     {"users: {" + repeatNumbered("u%d-%d,", 200_001) + "}", "limit of 200000 users"},
		"comments":       {strings.Repeat("#\n\n", 5<<20), "limit of 800000 values"},
		"directives":     {repeatNumbered("%%TAG !t%d! x%d\n", 10) + "---\nusers: {}", "%TAG"},
		"repeated user":  {"users:\n" + strings.Repeat("  ann: {}\n", 3), `line 3: mapping key "ann" already defined at line 2`},
		"repeated field": {"!!null\n" + strings.Repeat("version: 3\n", 3), "already defined"},
		"one duplicate":  {"rooms:\n" + repeatNumbered("  r%d-%d: {}\n", 50) + "  r0-1: {}", "already defined at line 2"},
		"unknown fields": {repeatNumbered("f%d: %d\n", 50_000), "and 49995 more"},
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

func FuzzParseAccessFile(f *testing.F) {
	f.Add("version: 3\nusers: {ann: &a {role: admin}, bob: {<<: *a, machine: true}}\naccounts: {shop: {users: {ann: owner, bob: full}}}\n")
	f.Add("version: 3\nrooms:\n  ops:\n    durable: true\n    members: {ann: owner}\n")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := Parse(strings.NewReader(text)); err != nil && bus.CodeOf(err) != bus.Invalid {
			t.Errorf("the error has the code %q: %v", bus.CodeOf(err), err)
		}
	})
}
