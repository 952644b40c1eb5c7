package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Incomplete backups count towards --keep, but never displace the newest complete backup. The cases show a directory with one letter
// for each file, oldest first: c is complete, i is incomplete, and u has a name that does not tell. A dot is a file that was removed.
func TestPruneKeepsTheNewestCompleteBackup(t *testing.T) {
	for _, c := range []struct {
		keep         int
		before, want string
	}{
		{2, "ccc", ".cc"},
		{2, "ciic", "..ic"},
		{2, "cciiii", ".c..ii"},
		{1, "cii", "c.i"},
		{3, "ccici", "..ici"},
		{2, "iiii", "..ii"},
		{2, "uuiii", "uu.ii"},
		{2, "ucuii", ".cuii"},
		{1, "uuic", "...c"},
	} {
		dir := t.TempDir()
		now := time.Now()
		var paths []string
		for day, kind := range c.before {
			path := filepath.Join(dir, FileName(now.AddDate(0, 0, day)))
			if kind == 'i' {
				path = incompleteName(path)
			}
			head := fmt.Sprintf("%s{\"named_if_incomplete\":%t}\nage", magic, kind != 'u')
			if err := os.WriteFile(path, []byte(head), 0o600); err != nil {
				t.Fatal(err)
			}
			paths = append(paths, path)
		}
		removed, err := Prune(dir, c.keep, paths[len(paths)-1], now)
		got := []byte(c.before)
		for i, path := range paths {
			if _, err := os.Stat(path); err != nil {
				got[i] = '.'
			}
		}
		if err != nil || string(got) != c.want || len(removed) != strings.Count(c.want, ".") {
			t.Errorf("--keep %d has left %s of %s, want %s: %v", c.keep, got, c.before, c.want, err)
		}
	}
}
