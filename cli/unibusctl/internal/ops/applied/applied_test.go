package applied

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

const (
	head  = "UNIBUS_CLUSTER=unibus ROUTE_NETWORK=public\nNODE_1=\"n1 ssh=root@n1 public=198.18.0.1\"\n"
	shop  = "ACCOUNT_1=\"shop disk=3GB\"\n"
	stats = "ACCOUNT_2=stats\n"
	share = "SHARE_1=\"from=shop to=stats subjects=orders.>\"\n"
)

func itemsOf(t *testing.T, rows, natsConf string) Items {
	t.Helper()
	inv, err := inventory.Parse("nodes.env", []byte(head+rows))
	if err != nil {
		t.Fatal(err)
	}
	return Files{head + rows, natsConf}.Items(inv)
}

func recordOf(history ...Items) (r *Record) {
	for _, items := range history {
		r = r.Next(Files{Inventory: head}, items, Revision{By: "alice"})
	}
	return r
}

func TestDiff(t *testing.T) {
	for _, c := range []struct {
		rows, natsConf string
		effect         Effect
		want           string
	}{
		{"# a comment\nACCOUNT_7=\"shop disk=3072MB\"\n" + share + stats, "# none\n", "", ""},
		{"ACCOUNT_1=\"shop disk=4GB\"\n" + stats + share, "", Raises, "raise account shop: disk from 3GB to 4GB"},
		{"ACCOUNT_1=\"shop disk=500MB streams=30\"\n" + stats + share, "", Alters, "change account shop: disk from 3GB to 500MB, streams from 20 to 30"},
		{shop + stats, "", Ends, "end the share from account shop to account stats: subjects=orders.>"},
		{shop + stats + share + "STORAGE_GB=32", "", Raises, "raise STORAGE_GB to 32"},
		{shop + stats + share, "max_payload: 4MB # large", Raises, "raise in nats.conf: max_payload from 1MB to 4MB"},
		{shop + stats + share, "max_payload = 512KB", Alters, "change nats.conf: max_payload from 1MB to 512KB"},
		{shop + stats + share, "max_payload: 4MB\ndebug: true", Alters, "change nats.conf: debug to true, max_payload from 1MB to 4MB"},
	} {
		got := Diff(itemsOf(t, shop+stats+share, ""), itemsOf(t, c.rows, c.natsConf))
		if strings.Join(Texts(got), "; ") != c.want || (len(got) > 0 && got[0].Effect != c.effect) {
			t.Errorf("%v, want %s: %s", got, c.effect, c.want)
		}
	}
}

// A directory may change what it has seen, and nothing else.
func TestUndone(t *testing.T) {
	old := itemsOf(t, shop+stats+share, "")
	current := itemsOf(t, shop+stats, "")
	edited := itemsOf(t, shop+"ACCOUNT_2=\"stats streams=30\"", "")
	with := func(item Item, value string) Items {
		items := maps.Clone(current)
		items[item] = value
		return items
	}
	ended := recordOf(old, current)
	rotated := recordOf(with("key ops", "first"), with("key ops", "second"))
	upgraded := recordOf(with("program x", "first"), with("program x", "second"))
	rolledBack := recordOf(current, with("rollback", "ID"))
	for name, c := range map[string]struct {
		record *Record
		wanted Items
		seen   Seen
		chosen Kind
		want   string
	}{
		"no record":               {nil, old, nil, "", ""},
		"an older directory":      {ended, old, SeenOf(old), "", "add the share"},
		"on purpose":              {ended, old, SeenOf(current), "", ""},
		"merged by hand":          {ended, edited, SeenOf(old), "", ""},
		"no file, and the same":   {ended, current, nil, "", ""},
		"no file, and an edit":    {ended, edited, nil, "", "raise account stats"},
		"no file, and a new row":  {ended, old, nil, "", "add the share"},
		"an unseen new row":       {recordOf(current, old), current, SeenOf(current), "", "end the share"},
		"old keys after a pull":   {rotated, with("key ops", "first"), SeenOf(rotated.Items), Program, "change the secret ops"},
		"the next rotation":       {rotated, with("key ops", "third"), SeenOf(rotated.Items), "", ""},
		"two rotations at once":   {rotated, with("key ops", "third"), SeenOf(with("key ops", "first")), "", "change the secret ops"},
		"an outdated laptop":      {upgraded, with("program x", "first"), SeenOf(upgraded.Items), "", "replace x"},
		"older programs by --bin": {upgraded, with("program x", "first"), SeenOf(upgraded.Items), Program, ""},
		"programs that stay":      {upgraded, upgraded.Complete(edited), SeenOf(current), "", ""},
		"an unseen rollback":      {rolledBack, rolledBack.Complete(current), SeenOf(current), "", "undo the rollback"},
		"a seen rollback":         {rolledBack, rolledBack.Complete(current), SeenOf(rolledBack.Items), "", ""},
	} {
		got := strings.Join(Texts(c.record.WouldUndo(c.wanted, c.seen, c.chosen)), "; ")
		if (got == "") != (c.want == "") || !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: undoes %q, want %q", name, got, c.want)
		}
	}
}

// The number decides, whatever the operators' clocks say.
func TestNewest(t *testing.T) {
	first := recordOf().Next(Files{}, nil, Revision{At: time.Now()})
	second := first.Next(Files{}, nil, Revision{})
	if Newest(first, nil, second, first) != second || Newest(nil, nil) != nil {
		t.Error("another record counts")
	}
}

// A fetch keeps every file that it replaces, and a repeated one makes no copy.
func TestWriteFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "nodes.env")
	r := recordOf(itemsOf(t, shop+stats+share, ""))
	for _, c := range [][2]string{{"one", ".before-fetch"}, {"two", ".before-fetch-2"}, {head, ""}} {
		if err := os.WriteFile(path, []byte(c[0]), 0o600); err != nil {
			t.Fatal(err)
		}
		copies, err := r.WriteFiles(path)
		if kept, _ := os.ReadFile(path + c[1]); err != nil || string(kept) != c[0] || (len(copies) == 0) != (c[1] == "") {
			t.Errorf("%s: copies %q, %v", c[0], copies, err)
		}
	}
	if seen, err := ReadSeen(path); err != nil || !maps.Equal(seen, SeenOf(r.Items)) {
		t.Errorf("seen: %v, %v", seen, err)
	}
}

func TestSeenRefusesAMergeOfBoth(t *testing.T) {
	const line = "0123456789abcdef account shop\r\n"
	for text, isValid := range map[string]bool{line: true, line + line: false, "<<<<<<< HEAD\n" + line: false} {
		if _, err := parseSeen("file", text); (err == nil) != isValid {
			t.Errorf("%q: %v", text, err)
		}
	}
}

// No record that a node sends makes a command panic.
func FuzzParse(f *testing.F) {
	f.Add(recordOf(Items{"account shop": "disk=1GB", "share x": "on", "nats.conf": "a: 1"}).Encode())
	f.Add([]byte(`{"version": 2}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		seen, _ := parseSeen("file", string(data))
		r, err := Parse(data)
		if err != nil {
			if !slices.Contains([]bus.Code{bus.Invalid, bus.Conflict}, bus.CodeOf(err)) {
				t.Error(err)
			}
			return
		}
		r.LastChangeOf(r.WouldUndo(r.Complete(nil), seen))
		r.Next(r.Files, r.Items, Revision{})
	})
}
