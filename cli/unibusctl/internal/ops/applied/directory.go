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
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Seen has the digest of each item as a directory has last seen it on the nodes. It is nil if the directory has no such file.
type Seen map[Item]string

const seenHeader = `# What this directory has last seen on the nodes. unibusctl writes this file.
# Commit it with the inventory: it has no secrets.
`

var seenLinePattern = regexp.MustCompile(`^([0-9a-f]{16}) (.+)$`)

// SeenPath returns the path of the file that belongs to an inventory. It follows a link, which may lead into a Git checkout.
func SeenPath(inventoryPath string) string { return followLink(inventoryPath) + ".seen" }

func followLink(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return path
}

// SeenOf returns what a directory has seen that knows all of these items.
func SeenOf(items Items) Seen {
	seen := Seen{}
	for item, value := range items {
		seen[item] = Digest([]byte(value))
	}
	return seen
}

// ReadSeen reads the file that belongs to an inventory.
func ReadSeen(inventoryPath string) (Seen, error) {
	text, err := bus.ReadText(SeenPath(inventoryPath))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the cluster directory's record of applied changes: %w", err)
	}
	return parseSeen(SeenPath(inventoryPath), string(text))
}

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

// Write replaces the file that belongs to an inventory.
func (s Seen) Write(inventoryPath string) error {
	text := []byte(seenHeader)
	for _, item := range slices.Sorted(maps.Keys(s)) {
		text = fmt.Appendf(text, "%s %s\n", s[item], term.OneLine(string(item)))
	}
	return term.WriteFile(SeenPath(inventoryPath), text, 0o644, true)
}

func natsConfPath(inventoryPath string) string {
	return filepath.Join(filepath.Dir(inventoryPath), nodeconf.CommonFile)
}

// ReadFiles reads an inventory and the nats.conf beside it. A missing file is empty.
func ReadFiles(inventoryPath string) (f Files, err error) {
	for path, to := range map[string]*string{inventoryPath: &f.Inventory, natsConfPath(inventoryPath): &f.NATSConf} {
		data, err := inventory.ReadBytes(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return f, bus.E(bus.Invalid, "cannot read %s: %w", path, err)
		}
		*to = string(bus.NormalizeText(data))
	}
	return f, nil
}

// WriteFiles gives a directory the recorded inventory and nats.conf, and notes that it has seen them. It returns the names of the
// copies that it has made of the replaced files.
func (r *Record) WriteFiles(inventoryPath string) (copies []string, err error) {
	if _, err := inventory.Parse("the recorded inventory", []byte(r.Inventory)); err != nil {
		return nil, err
	}
	present, err := ReadFiles(inventoryPath)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Dir(inventoryPath), 0o755); err != nil {
		return nil, fmt.Errorf("cannot create the directory for the inventory: %w", err)
	}
	for _, f := range []struct{ path, before, after string }{
		{inventoryPath, present.Inventory, r.Inventory},
		{natsConfPath(inventoryPath), present.NATSConf, r.NATSConf},
	} {
		if f.before == f.after {
			continue
		}
		mode := fs.FileMode(0o644)
		if info, err := os.Stat(f.path); err == nil {
			mode = info.Mode().Perm()
			kept := unusedName(f.path + ".before-fetch")
			if err := term.WriteFile(kept, []byte(f.before), mode, false); err != nil {
				return copies, err
			}
			copies = append(copies, kept)
		}
		if err := term.WriteFile(followLink(f.path), []byte(f.after), mode, true); err != nil {
			return copies, err
		}
	}
	return copies, SeenOf(r.Items).Write(inventoryPath) // last, or an interruption would vouch for the old files
}

func unusedName(path string) string {
	name := path
	for i := 2; term.Exists(name); i++ {
		name = fmt.Sprintf("%s-%d", path, i)
	}
	return name
}
