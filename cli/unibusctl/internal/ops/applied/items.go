package applied

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// Kind is the first word of an Item. Records and seen files store it, so none may be renamed.
type Kind string

// These kinds come from nodes.env and nats.conf.
const (
	Account  Kind = "account"
	Share    Kind = "share"
	Node     Kind = "node"
	Setting  Kind = "setting"
	NATSConf Kind = "nats.conf"
)

// The values of these kinds are digests of files that are not in Git.
const (
	Key       Kind = "key"
	Offsite   Kind = "offsite" // a credential for the off-site backup destination
	CA        Kind = "ca"
	Program   Kind = "program"
	Templates Kind = "templates"
)

// Rollback is the kind of the item whose value names the last rollback.
const Rollback Kind = "rollback"

// Item names one part of a configuration, such as "account shop".
type Item string

// Item returns the item of this kind with the given name. name is empty for a kind that has only one item.
func (k Kind) Item(name string) Item { return Item(strings.TrimSpace(string(k) + " " + name)) }

// IsDeclared reports whether items of this kind come from nodes.env or nats.conf.
func (k Kind) IsDeclared() bool {
	return slices.Contains([]Kind{Account, Share, Node, Setting, NATSConf}, k)
}

func (i Item) Kind() Kind {
	kind, _, _ := strings.Cut(string(i), " ")
	return Kind(kind)
}

func (i Item) Name() string {
	_, name, _ := strings.Cut(string(i), " ")
	return name
}

// Items is a configuration, as a map from each item to its non-empty value. It leaves out the inventory's comments, and
// the order and numbering of its lines.
type Items map[Item]string

// Files are the two files that operators edit.
type Files struct {
	Inventory string `json:"nodes_env"`
	NATSConf  string `json:"nats_conf"`
}

// Items returns the settings, nodes, accounts and shares that the files declare. inv is f.Inventory, parsed.
func (f Files) Items(inv *inventory.Inventory) Items {
	items := Items{}
	for key, value := range inventory.Settings([]byte(f.Inventory)) {
		items[Setting.Item(key)] = value
	}

	for _, n := range inv.Nodes {
		n.SSH = "" // excluded, because each operator may have their own ssh login

		// A node's value is its inventory row without the name, followed by any ports that differ from the defaults.
		items[Node.Item(n.Name)] = strings.TrimPrefix(n.Row(), n.Name+" ") + n.Ports.Unusual()
	}

	for _, a := range inv.Accounts {
		items.addAccount(a)
	}
	items.addShares(inv.Shares)
	return items.WithNATSConf(f.NATSConf)
}

func (items Items) addAccount(a inventory.Account) {
	items[Account.Item(string(a.Name))] = strings.TrimPrefix(a.Row(), string(a.Name)+" ")
}

func (items Items) addShares(shares []bus.AppShare) {
	for _, s := range shares {
		items[Share.Item(s.String())] = "on"
	}
}

// Without returns a copy of items that omits the given kinds.
func (items Items) Without(kinds ...Kind) Items {
	rest := Items{}
	for item, value := range items {
		if !slices.Contains(kinds, item.Kind()) {
			rest[item] = value
		}
	}
	return rest
}

// WithMetadata returns a copy of items whose accounts and shares are replaced by those in a server's metadata.
func (items Items) WithMetadata(metadata map[string]string) Items {
	loaded := items.Without(Account, Share)
	var rows inventory.AccountRows
	rows.AddLoaded(metadata)
	for _, a := range rows.Accounts {
		loaded.addAccount(a)
	}
	loaded.addShares(rows.Shares)
	return loaded
}

// WithNATSConf returns a copy of items whose nats.conf item holds the given text, without blank lines, comment lines
// and indentation. If no settings remain, the copy has no such item.
func (items Items) WithNATSConf(text string) Items {
	var lines []string
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line != "" && !strings.HasPrefix(line, "#") && !strings.HasPrefix(line, "//") {
			lines = append(lines, line)
		}
	}

	updated := items.Without(NATSConf)
	if len(lines) > 0 {
		updated[NATSConf.Item("")] = strings.Join(lines, "\n")
	}
	return updated
}

// AreSameSettings reports whether two versions of nats.conf differ only in comment lines and indentation.
func AreSameSettings(a, b string) bool {
	return maps.Equal(Items{}.WithNATSConf(a), Items{}.WithNATSConf(b))
}

// differingItems returns the sorted items whose values differ between a and b, including those that only one of them
// has.
func differingItems(a, b Items) []Item {
	all := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(item Item) bool { return a[item] == b[item] })
}

// Digest returns a short digest of data, or "" if data is empty.
func Digest(data []byte) string {
	if len(data) == 0 {
		return ""
	}
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:8])
}
