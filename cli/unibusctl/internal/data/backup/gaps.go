package backup

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/localfile"
)

// This file records what an incomplete backup couldn't read, so that Prune, which can't decrypt backups, knows whether
// newer files have everything that it has. The record is a hidden file beside the backup, because the header is written
// before anything has been read. Without the record, the backup stays until there is a complete one.

const gapsSuffix = ".gaps"

// gaps lists what a backup couldn't read. Each entry is a path such as ACCOUNT/STREAM/, with the names disguised, and
// also stands for everything below it. Only the gaps of backups with the same signer can be compared.
type gaps []string

// everything is the path that contains all others.
const everything = ""

// findGaps returns what couldn't be read from these accounts.
func findGaps(accounts []*AccountContents, signer Signer) (found gaps, _ error) {
	for _, a := range accounts {
		for _, o := range a.Omitted {
			if !o.Failed {
				continue
			}
			gap, err := disguisePath(o.path(string(a.Account)), signer)
			if err != nil {
				return nil, err
			}
			found = append(found, gap)
		}
	}
	return found, nil
}

// path returns the names that lead from the account to what is missing.
func (o Omission) path(account string) []string {
	switch {
	case o.Stream == "":
		return []string{account}
	case o.Consumer == allConsumers:
		return []string{account, o.Stream, "consumers"}
	case o.Consumer != "":
		return []string{account, o.Stream, "consumers", o.Consumer}
	case o.Partial:
		return []string{account, o.Stream, "some messages"}
	}
	return []string{account, o.Stream}
}

func disguisePath(names []string, signer Signer) (string, error) {
	var path strings.Builder
	for i := range names {
		digest, err := disguise(strings.Join(names[:i+1], " "), signer)
		if err != nil {
			return "", err
		}
		path.WriteString(digest + "/")
	}
	return path.String(), nil
}

func (g gaps) contains(path string) bool {
	return slices.ContainsFunc(g, func(gap string) bool { return strings.HasPrefix(path, gap) })
}

// containsAll reports whether everything that is missing in other is also missing in g.
func (g gaps) containsAll(other gaps) bool {
	return !slices.ContainsFunc(other, func(path string) bool { return !g.contains(path) })
}

// intersect returns what is missing in both g and other.
func (g gaps) intersect(other gaps) gaps {
	both := slices.DeleteFunc(slices.Concat(g, other), func(path string) bool { return !g.contains(path) || !other.contains(path) })
	slices.Sort(both)
	return slices.Compact(both)
}

func gapsFile(backup string) string {
	return filepath.Join(filepath.Dir(backup), "."+filepath.Base(backup)+gapsSuffix)
}

// saveGaps records beside a backup what couldn't be read from its accounts, if anything.
func saveGaps(backup string, accounts []*AccountContents, signer Signer) error {
	found, err := findGaps(accounts, signer)
	if err != nil || len(found) == 0 {
		return err
	}
	data, err := json.Marshal(found)
	if err != nil {
		return err
	}
	return localfile.Replace(gapsFile(backup), data, 0o600)
}

// loadGaps returns what saveGaps has recorded for a backup, or nil if there is no usable record.
func loadGaps(backup string) (found gaps) {
	data, err := os.ReadFile(gapsFile(backup))
	if err != nil || json.Unmarshal(data, &found) != nil {
		return nil
	}
	return found
}
