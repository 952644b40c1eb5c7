package recovery

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// A recovery uses the backup with the latest revocation, whatever the dates say. If it can't be sure that it has that backup, it
// stops and names the file to ignore. Times are minutes after noon, when the full backup was taken while mallory was still active.
func TestRevocationsSurviveTheChoice(t *testing.T) {
	const hour, day = 60, 24 * 60
	const future = 30 * day
	d := newDirectory(t)
	trust := d.collect().Trust()
	at := func(minute int) time.Time { return noon.Add(time.Duration(minute) * time.Minute) }
	state := func(minute int) string { return "unibus-" + at(minute).Format(timeInName) + "-n1.state" }
	full := func(minute int) string { return "unibus-" + at(minute).Format(timeInName) + "-n1.backup" }
	signed := func(minute int, c contents) []byte { return d.backupWith(at(minute), "membership-ctrl.nk", c) }
	active := func(minute int) []byte { return signed(minute, contents{user: bus.Active, revision: 1}) }
	revoked := func(minute int) []byte { return signed(minute, contents{user: bus.Revoked, revision: 2}) }
	logged := func(minute, audit int) []byte {
		return signed(minute, contents{user: bus.Active, revision: 1, audit: audit})
	}
	ofOtherCluster := func(minute int) []byte { return signed(minute, contents{clusterID: 1}) }
	var archived []byte // it is listed, but can't be fetched

	for name, c := range map[string]struct {
		files      shelf
		ignored    string
		access     string // the file that provides the users
		isRevoked  bool
		stopsAt    string // or else the file that the hint offers to ignore
		says       string
		maxFetches int
	}{
		"old archived states": {files: shelf{state(-day): archived, state(-2 * day): archived}, access: full(0), says: "Skipping", maxFetches: 2},
		"everything at once": {
			files: shelf{
				state(-day): archived, full(-day): archived, state(hour): archived, state(2 * hour): revoked(2 * hour),
				state(future): active(future), full(future): active(future), "terraform.tfstate.backup": []byte("{}"),
			},
			access: state(2 * hour), isRevoked: true, says: "dated in the future",
		},
		"a revocation only in an archived state":  {files: shelf{state(hour): active(hour), state(2 * hour): archived}, stopsAt: state(2 * hour)},
		"a revocation only in an archived backup": {files: shelf{full(hour): archived}, stopsAt: full(hour)},
		"archived, and ignored":                   {files: shelf{state(hour): archived}, ignored: state(hour), access: full(0)},
		"archived just before the full backup":    {files: shelf{state(-4): archived}, stopsAt: state(-4)},
		"archived just before the newest state":   {files: shelf{state(hour): revoked(hour), state(hour - 4): archived}, stopsAt: state(hour - 4)},
		"archived, and dated in the future":       {files: shelf{state(hour): revoked(hour), state(future): archived}, stopsAt: state(future)},
		"archived behind a future date":           {files: shelf{state(hour): archived, state(future): active(future)}, stopsAt: state(hour)},
		"archived behind a future revocation":     {files: shelf{state(hour): archived, state(future): revoked(future)}, stopsAt: state(hour)},
		"a future date before the revocation": {
			files:  shelf{state(future): active(future), state(future + hour): active(future + hour), state(hour): revoked(hour)},
			access: state(hour), isRevoked: true,
		},
		"a revocation with a future date": {
			files: shelf{state(future): revoked(future), state(hour): active(hour), state(-day): archived}, access: state(future), isRevoked: true,
		},
		"a future date on the only full backup": {
			files: shelf{full(future): active(future), state(hour): revoked(hour)}, ignored: full(0), access: state(hour), isRevoked: true,
		},
		"the name is in the future, as after a clock was set back": {
			files: shelf{state(future): active(future), state(future + 1): revoked(hour)}, access: state(future + 1), isRevoked: true,
		},
		"a wrong date that has passed, with names in order": {
			files: shelf{state(day): active(day), state(day + 1): revoked(hour)}, access: state(day + 1), isRevoked: true,
		},
		"a wrong date that has passed, or a rollback": {
			files: shelf{state(day): active(day), state(hour): revoked(hour)}, stopsAt: state(day), says: "cannot tell which backup is newer",
		},
		"a wrong date that has passed, and no state backups": {
			files: shelf{full(-1): active(-1), full(-hour): revoked(-hour)}, stopsAt: full(0), says: "cannot tell which backup is newer",
		},
		"only full backups": {
			files: shelf{full(-1): active(-1), full(-hour): active(-hour), full(-day): active(-day)}, access: full(0), maxFetches: 2,
		},
		"only full backups, and the previous one is archived": {files: shelf{full(-day): archived}, access: full(0), says: "Skipping"},
		"an unknown key, a later name and a slow clock": {
			files: shelf{state(hour): d.emptyBackup(at(-1), "sys.nk")}, stopsAt: state(hour), says: "is not signed by",
		},
		"clocks that differ slightly": {
			files: shelf{state(hour): active(hour), state(hour - 2): revoked(hour - 2)}, access: state(hour - 2), isRevoked: true,
		},
		"the same users, and a longer audit log without the future date": {
			files: shelf{state(future): logged(future, 5), state(hour): logged(hour, 6)}, access: state(hour),
		},
		"the same users, and a longer audit log with the future date": {
			files: shelf{state(future): logged(future, 6), state(hour): logged(hour, 5)}, access: state(future),
		},
		"just before a restore":      {files: shelf{state(-1): ofOtherCluster(-1)}, access: full(0)},
		"just before a key rotation": {files: shelf{state(-1): d.emptyBackup(at(-1), "sys.nk")}, access: full(0)},
		"a newer state of another cluster": {
			files: shelf{state(hour): ofOtherCluster(hour)}, stopsAt: state(hour), says: "another cluster",
		},
		"a long history": {
			files: shelf{
				full(-1): active(-1), state(hour): active(hour), state(2 * hour): active(2 * hour),
				state(3 * hour): active(3 * hour), state(4 * hour): revoked(4 * hour),
			},
			access: state(4 * hour), isRevoked: true, maxFetches: 3,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var said bytes.Buffer
			catalog := Catalog{Console: newConsole(&said), Trust: trust}
			defer catalog.Close()
			c.files[full(0)] = active(0)
			source := &countingShelf{shelf: c.files}
			check(errors.Join(catalog.Add(t.Context(), source)...))
			catalog.Ignore(c.ignored)
			choice, err := catalog.ChooseForCluster(t.Context(), "")
			if c.stopsAt != "" {
				failure, ok := errors.AsType[*bus.Error](err)
				if !ok || !strings.Contains(failure.Hint, "--ignore-backup "+c.stopsAt) || !strings.Contains(err.Error(), c.says) {
					t.Fatalf("got %#v, want a stop at %s", err, c.stopsAt)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			defer choice.Close()
			if c.ignored != full(0) && choice.Full.Name != full(0) {
				t.Errorf("the messages are from %s", choice.Full)
			}
			isRevoked := !slices.Contains(choice.Admins(nil, noon), "mallory")
			if choice.Access.Name != c.access || isRevoked != c.isRevoked || !strings.Contains(said.String(), c.says) {
				t.Errorf("the users are from %s, mallory is revoked: %t, and it said:\n%s", choice.Access, isRevoked, &said)
			}
			if c.maxFetches > 0 && source.fetches > c.maxFetches {
				t.Errorf("fetched %d files, want at most %d", source.fetches, c.maxFetches)
			}
		})
	}
}

type countingShelf struct {
	shelf
	fetches int
}

func (s *countingShelf) Fetch(ctx context.Context, name string, w io.Writer) error {
	s.fetches++
	return s.shelf.Fetch(ctx, name, w)
}
