package applied

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/internal/wording"
)

// Seen holds the digest of each configuration item, as of the last time that an operator's directory was in sync with
// the nodes. It is stored in a "seen file" beside the inventory, and is nil if there is no such file.
type Seen map[Item]string

const seenHeader = `# What this directory has last seen on the nodes. unibusctl writes this file.
# Commit it with the inventory: it has no secrets.
`

var seenLinePattern = regexp.MustCompile(`^([0-9a-f]{16}) (.+)$`)

// SeenSuffix follows the inventory's name in the result of SeenPath.
const SeenSuffix = ".seen"

// SeenPath returns the path of an inventory's seen file. It follows a symbolic link, which may lead into a Git
// checkout.
func SeenPath(inventoryPath string) string { return followLink(inventoryPath) + SeenSuffix }

func followLink(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return path
}

// SeenOf returns the Seen value for a directory that is in sync with the given items.
func SeenOf(items Items) Seen {
	seen := Seen{}
	for item, value := range items {
		seen[item] = Digest([]byte(value))
	}
	return seen
}

// ReadSeen reads the "seen file" beside an inventory, which lists the digest of each configuration item as of the
// directory's last sync with the nodes. It returns nil if there is no such file.
func ReadSeen(inventoryPath string) (Seen, error) {
	text, err := userfile.ReadText(SeenPath(inventoryPath))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the cluster directory's record of applied changes: %w", err)
	}
	return parseSeen(SeenPath(inventoryPath), string(text))
}

// parseSeen parses the text of a "seen file", which lists the digest of each configuration item as of the directory's
// last sync with the nodes. Each line is "DIGEST ITEM". path is used in error messages.
func parseSeen(path, text string) (Seen, error) {
	seen := Seen{}
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}

		m := seenLinePattern.FindStringSubmatch(line)
		if m == nil || seen[Item(m[2])] != "" {
			return nil, bus.E(bus.Invalid, "%s:%d: this line is damaged or duplicated, possibly by a merge", path, i+1).
				WithHint("get this file from the last operator who ran cluster apply, or run: unibusctl cluster fetch")
		}
		seen[Item(m[2])] = m[1]
	}
	return seen, nil
}

// Write saves s as the seen file of the given inventory.
func (s Seen) Write(inventoryPath string) error {
	text := []byte(seenHeader)
	for _, item := range slices.Sorted(maps.Keys(s)) {
		text = fmt.Appendf(text, "%s %s\n", s[item], wording.OneLine(string(item)))
	}
	return localfile.Replace(SeenPath(inventoryPath), text, 0o644)
}

func natsConfPath(inventoryPath string) string {
	return filepath.Join(filepath.Dir(inventoryPath), nodeconf.CommonFile)
}

// ReadFiles reads an inventory and the nats.conf beside it. A missing file is treated as empty.
func ReadFiles(inventoryPath string) (f Files, err error) {
	for path, dest := range map[string]*string{inventoryPath: &f.Inventory, natsConfPath(inventoryPath): &f.NATSConf} {
		data, err := inventory.ReadBytes(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return f, bus.E(bus.Invalid, "cannot read %s: %w", path, err)
		}
		*dest = string(userfile.NormalizeText(data))
	}
	return f, nil
}

// WriteFiles overwrites the operator's inventory and nats.conf with the versions in r, the nodes' record of what was
// applied. It also updates the "seen file" beside the inventory, which says that the directory is in sync with r. It
// backs up each file that it replaces, and returns the paths of those backups.
func (r *Record) WriteFiles(inventoryPath string) (backupPaths []string, err error) {
	if _, err := inventory.Parse("the recorded inventory", []byte(r.Inventory)); err != nil {
		return nil, err
	}
	existing, err := ReadFiles(inventoryPath)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(inventoryPath), 0o755); err != nil {
		return nil, fmt.Errorf("cannot create the directory for the inventory: %w", err)
	}

	for _, f := range []struct{ path, before, after string }{
		{inventoryPath, existing.Inventory, r.Inventory},
		{natsConfPath(inventoryPath), existing.NATSConf, r.NATSConf},
	} {
		if f.before == f.after {
			continue
		}

		mode := fs.FileMode(0o644)
		if info, err := os.Stat(f.path); err == nil {
			mode = info.Mode().Perm()
			backupPath := unusedName(f.path + ".before-fetch")
			if err := localfile.Create(backupPath, []byte(f.before), mode); err != nil {
				return backupPaths, err
			}
			backupPaths = append(backupPaths, backupPath)
		}
		if err := localfile.Replace(followLink(f.path), []byte(f.after), mode); err != nil {
			return backupPaths, err
		}
	}

	// Write the seen file last, so that an interruption can't mark the old files as up to date.
	return backupPaths, SeenOf(r.Items).Write(inventoryPath)
}

// unusedName returns path, with a numeric suffix if that is needed to avoid an existing file.
func unusedName(path string) string {
	name := path
	for i := 2; localfile.Exists(name); i++ {
		name = fmt.Sprintf("%s-%d", path, i)
	}
	return name
}
