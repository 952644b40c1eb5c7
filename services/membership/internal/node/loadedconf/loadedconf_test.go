package loadedconf

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/sys"
)

const (
	shop  = "shop:1024:128:20:250:500"
	both  = shop + " ci:1024:128:20:250:500"
	share = "from=shop to=ci subjects=sales.> as=shop.sales.>"
)

func loadedFor(age time.Duration, accounts, shares string, maxPayload int) Config {
	v := varz{Metadata: map[string]string{sys.AppAccountsKey: accounts, sys.AppSharesKey: shares}, MaxPayload: maxPayload}
	var r Reader
	start := time.Now()
	r.update(varz{}, start.Add(-time.Hour))
	r.update(v, start)
	r.update(v, start.Add(age))
	return r.last
}

// Only the node that differs has a warning, and only once the difference has lasted.
func TestCompare(t *testing.T) {
	usual := loadedFor(time.Hour, both, share, 1)
	for _, c := range []struct {
		n1   Config
		want string
	}{
		{usual, ""},
		{loadedFor(20*time.Second, shop, share, 1), ""},
		{loadedFor(30*time.Second, shop, share, 1), "it lacks account ci"},
		{loadedFor(time.Hour, both+" new:1:1:1:1:1", share, 1), "it also has account new"},
		{loadedFor(time.Hour, shop+" ci:1024:128:20:250:9", share, 1), "it has another limit for account ci"},
		{loadedFor(time.Hour, both, "", 1), "it lacks share "},
		{loadedFor(time.Hour, both, share, 2), "it has another limit for max_payload"},
		{loadedFor(time.Hour, "", "", 2), "and 1 more"},
	} {
		all := map[string]Config{"n1": c.n1, "n2": usual, "n3": usual}
		got := ""
		for _, w := range Compare("n1", all) {
			got += w.What
		}
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%q, want %q", got, c.want)
		}
		if Compare("n2", all) != nil || Compare("older", all) != nil {
			t.Errorf("%s: another node is blamed", c.want)
		}
	}
}

// Public account lists are reported only once the command that finishes an upgrade has had time to remove them.
func TestPublicListsAreReportedAfterAWhile(t *testing.T) {
	var r Reader
	start := time.Now()
	for _, step := range []struct {
		after      time.Duration
		isNeedless bool
		warnings   int
	}{{0, false, 0}, {time.Hour, true, 0}, {time.Hour + time.Minute, true, 1}, {2 * time.Hour, false, 0}, {3 * time.Hour, true, 0}} {
		r.trackPublicLists(step.isNeedless, start.Add(step.after))
		if got := r.last.CheckAccounts(); len(got) != step.warnings {
			t.Errorf("after %s: %v", step.after, got)
		}
	}
}

func TestCheckMemory(t *testing.T) {
	c := loadedFor(0, both, "", 1)
	for limit, warnings := range map[int64]int{0: 0, 1 << 30: 0, 1 << 20: 1} {
		if got := c.CheckMemory(limit); len(got) != warnings {
			t.Errorf("with %d bytes: %v", limit, got)
		}
	}
}

func TestCheckDisk(t *testing.T) {
	c := loadedFor(0, both, "", 1)
	if got := c.CheckDisk(683 << 20); got != nil {
		t.Errorf("the accounts fit: %v", got)
	}
	if got := c.CheckDisk(600 << 20); len(got) != 1 || !strings.Contains(got[0].What, "682 MiB here with three replicas, more than the 600 MiB") {
		t.Errorf("the accounts do not fit: %v", got)
	}
}

// A node that has missed a revision is behind, also if the servers show no difference. One without a number is not judged.
func TestCompareRevisions(t *testing.T) {
	at := func(revision int) Config { return Config{Revision: revision, IsSettled: true} }
	all := map[string]Config{"n1": at(5), "n2": at(0), "n3": at(4)}
	if got := Compare("n3", all); len(got) != 1 || got[0].What != "it is behind: it has revision 4 of 5" {
		t.Errorf("n3: %v", got)
	}
	if Compare("n1", all) != nil || Compare("n2", all) != nil {
		t.Error("another node is blamed")
	}
}

// The accounts that a server has count, and not those that it declares. A single reading proves nothing.
func TestCheckAccounts(t *testing.T) {
	var r Reader
	for i, step := range []struct{ loaded, want string }{
		{"BUS APP_shop", ""},
		{"BUS APP_old", ""},
		{"BUS APP_old", "it lacks account shop, also has account old"},
		{"BUS APP_shop", ""},
		{"BUS APP_shop", ""},
	} {
		r.compareAccounts(sys.AppAccounts{"shop": {}}, accountz{strings.Fields(step.loaded)})
		got := ""
		for _, w := range r.last.CheckAccounts() {
			_, got, _ = strings.Cut(w.What, ": ")
		}
		if got != step.want {
			t.Errorf("reading %d: %q, want %q", i, got, step.want)
		}
	}
}
