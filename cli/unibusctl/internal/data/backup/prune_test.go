package backup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/nats-io/nkeys"

	"unibus.internal/internal/natsd/stream"
)

const completeHead = `{"scope":{"messages":true,"files":true}}`

// Incomplete and partial backups count towards --keep, but never displace one that has more. The cases show a directory with one letter
// for each file, oldest first. A dot is a file that was removed.
func TestPruneKeepsTheNewestCompleteBackup(t *testing.T) {
	heads := map[rune]string{
		'c': completeHead,
		'i': completeHead,                                                // but a stream couldn't be read
		'j': completeHead,                                                // another stream couldn't be read
		'k': completeHead,                                                // their whole account couldn't be read
		'x': completeHead,                                                // like i, but the record of its gaps is lost
		's': `{"signer":"other","scope":{"messages":true,"files":true}}`, // like i, but its gaps are disguised with another key
		'u': `{"named_if_incomplete":true}`,                              // from rc.8, which also wrote this for a partial backup
		'm': `{"scope":{"files":true}}`,                                  // without messages
		'o': `{"scope":{"messages":true,"files":true,"unnamed":true}}`,   // from --out, so a stream may have been unreadable
		'f': `{"scope":{"messages":true}}`,
		'a': `{"scope":{"messages":true,"files":true,"skipped":"a"}}`, // without some account
		'b': `{"scope":{"messages":true,"files":true,"skipped":"b"}}`, // without another
	}
	gapsByKind := map[rune]string{'i': `["shop/A/"]`, 'j': `["shop/B/"]`, 'k': `["shop/"]`, 'x': "", 's': `["other/"]`}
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
		{1, "cji", "cji"},
		{1, "cijiji", "c...ji"},
		{1, "cikk", "ci.k"},
		{1, "ckij", "c.ij"},
		{1, "cxxi", "cxxi"},
		{1, "cix", "cix"},
		{1, "cjsi", "cjsi"},
		{1, "cimm", "ci.m"},
		{1, "xjkc", "...c"},
		{2, "uuiii", "uu.ii"},
		{2, "ucuii", ".cuii"},
		{1, "uuic", "...c"},
		{2, "ccmmm", ".c.mm"},
		{1, "coo", "coo"},
		{1, "cfm", "cfm"},
		{1, "caa", "c.a"},
		{1, "abab", "..ab"},
		{1, "abc", "..c"},
		{2, "mmmm", "..mm"},
		{2, "aaiii", ".a.ii"},
		{2, "aammm", ".a.mm"},
		{2, "uummm", "uu.mm"},
		{2, "cmfmcm", "....cm"},
	} {
		dir := t.TempDir()
		now := time.Now()
		var paths []string
		for day, kind := range c.before {
			path := filepath.Join(dir, FileName(now.AddDate(0, 0, day-len(c.before))))
			if record, isIncomplete := gapsByKind[kind]; isIncomplete {
				path = incompleteName(path)
				if err := os.WriteFile(gapsFile(path), []byte(record), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if kind == 'm' {
				path = strings.TrimSuffix(path, backupSuffix) + partialSuffix
			}
			if err := os.WriteFile(path, []byte(magic+heads[kind]+"\nage"), 0o600); err != nil {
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

// A backup on stdout says what it leaves out, like any other.
func TestStdoutBackupHasItsScope(t *testing.T) {
	key, _ := age.GenerateX25519Identity()
	signer, _ := nkeys.CreateUser(nkeys.AlgEd25519)
	var file strings.Builder
	_, err := Target{Stdout: &file}.save(snapshotInfo{time.Now(), stream.NewestLevel}, nil, Contents{Files: true}, nil, []age.Recipient{key.Recipient()}, signer)
	if err != nil || !strings.Contains(file.String(), `"scope":{"messages":false,"files":true,"unnamed":true}`) {
		t.Errorf("the backup begins with %.200q: %v", file.String(), err)
	}
}
