package recovery

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// A partial backup is listed as incomplete, and supplies the messages only if no backup has more. The cases have one letter
// for each file, oldest first, and are tried both in a directory and at a destination, where only the names are listed.
func TestPartialBackupsArePassedOver(t *testing.T) {
	d := newDirectory(t)
	kinds := map[rune]struct{ scope, suffix string }{
		'c': {`{"messages":true,"files":true}`, ".backup"},
		'i': {`{"messages":true,"files":true}`, ".incomplete.backup"},
		'm': {`{"files":true}`, ".partial.backup"},
		'a': {`{"messages":true,"files":true,"skipped":"a"}`, ".partial.backup"},
		'o': {`{"unnamed":true}`, ".backup"}, // written with --out
	}
	for files, want := range map[string]int{"cm": 0, "co": 0, "ca": 0, "mc": 1, "cmmmmmmmmmmmmmmm": 0, "cimim": 0, "iim": 1, "ao": 0, "amm": 0, "mm": 1} {
		stored := shelf{}
		var names []string
		for n, kind := range files {
			at := noon.Add(time.Duration(n) * time.Hour)
			names = append(names, fmt.Sprint("unibus-", at.UTC().Format(timeInName), kinds[kind].suffix))
			c := contents{scope: kinds[kind].scope}
			if strings.Contains(c.scope, "messages") {
				c.padding = 10_000
			}
			stored[names[n]] = d.backupWith(at, "ops.nk", c)
		}

		dir := t.TempDir()
		check(Keys(stored).write(dir))
		local, remote := Catalog{}, Catalog{}
		check(local.AddDirectory(dir))
		remote.Add(t.Context(), stored)
		for n, listed := range local.List {
			if kind := files[len(files)-1-n]; (listed.Kind == Full) != (kind == 'c') {
				t.Errorf("%s: a backup of kind %c is listed as %s", files, kind, listed.Kind)
			}
		}

		for _, catalog := range []*Catalog{&local, &remote} {
			catalog.Console, catalog.Trust = newConsole(io.Discard), d.collect().Trust()
			choice := must(catalog.ChooseForCluster(t.Context(), ""))
			if got := filepath.Base(choice.Full.Name); got != names[want] {
				t.Errorf("%s: the messages come from %s, want %s", files, choice.Full, names[want])
			}
			if got := filepath.Base(choice.Access.Name); got != names[len(names)-1] {
				t.Errorf("%s: the users come from %s, want the newest file", files, choice.Access)
			}
			choice.Close()
			catalog.Close()
		}
	}
}
