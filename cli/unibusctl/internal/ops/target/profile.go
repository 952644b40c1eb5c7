package target

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// Heading returns a line that identifies the cluster that the settings point to, by its hosts. Commands that read no
// inventory print it above their plans and prompts.
func (s Settings) Heading() string {
	// Name the profile only if it has a directory, and no flag or environment variable has overridden its API URLs.
	if s.Profile.Dir != "" && slices.Equal(s.Reach.API, s.Profile.APIURLs) {
		return fmt.Sprintf("Cluster of profile %s: %s", s.Profile.Name, hostNames(s.Reach.API))
	}
	if len(s.Reach.API) == 0 {
		return "Cluster: " + hostNames(s.Reach.NATS)
	}
	return "Cluster: " + hostNames(s.Reach.API)
}

// hostNames returns the hosts of the URLs as a comma-separated list. It leaves out the ports, so that a heading is the
// same with and without --direct.
func hostNames(urls []string) string {
	var names []string
	for _, u := range urls {
		name := nodes.HostPort(nodes.WithoutUserinfo(u))
		if host, _, err := net.SplitHostPort(name); err == nil {
			name = host
		}
		names = append(names, name)
	}
	return strings.Join(slices.Compact(names), ", ")
}

// addressesOf returns the host:port of each URL, as a comma-separated list.
func addressesOf(urls []string) string {
	var hosts []string
	for _, u := range urls {
		hosts = append(hosts, nodes.HostPort(nodes.WithoutUserinfo(u)))
	}
	return strings.Join(hosts, ", ")
}

// LocalInUse returns the local (single-host) cluster that the settings point to, or nil. It first tries the profile's
// directory, and then UNIBUS_LOCAL, which a local cluster's env file sets. The profile's directory counts only if the
// API URLs in use are the profile's, and UNIBUS_LOCAL only if they are those in UNIBUS_API_URL.
func LocalInUse(console dialog.Console, s Settings) *local.Cluster {
	// s.Reach.API holds the API URLs in use: the profile's, unless a flag or environment variable overrides them.
	if slices.Equal(s.Reach.API, s.Profile.APIURLs) {
		if cluster := local.Find(console, s.Profile.Dir); cluster != nil {
			return cluster
		}
	}

	if !slices.Equal(s.Reach.API, nodes.SplitURLs(console.Getenv("UNIBUS_API_URL"))) {
		return nil
	}
	return local.Find(console, console.Getenv("UNIBUS_LOCAL"))
}

// InventoryInUse returns the inventory (the file that describes a cluster's nodes) of the cluster that s connects to,
// or nil if it finds none. A candidate file must list one of the API addresses in s. It is for commands that always
// connect as the profile says, and use an inventory only for extra information.
func InventoryInUse(console dialog.Console, s Settings) *inventory.Inventory {
	for _, path := range []string{console.Getenv("UNIBUS_INVENTORY"), inventory.FileName, s.inventoryPath(console)} {
		if inv, err := inventory.Read(path); err == nil && listsAny(inv, s.Reach.API) {
			return inv
		}
	}
	return nil
}

// inventoryPath returns the path of the inventory that belongs to the settings, or "". It lets a profile work from any
// directory.
func (s Settings) inventoryPath(console dialog.Console) string {
	if inUse := LocalInUse(console, s); inUse != nil {
		return inUse.InventoryFile()
	}
	return inventoryBeside(s.Reach.OpsSeed)
}

// inventoryBeside returns the path of the inventory in the cluster directory that contains the seed file opsSeed, or
// "".
func inventoryBeside(opsSeed string) string {
	path := filepath.Join(filepath.Dir(opsSeed), "..", inventory.FileName)
	if opsSeed == "" || !localfile.Exists(path) {
		return ""
	}
	return path
}

// FindProfile returns the name of a saved profile for the cluster, or "" if there is none. It prefers an operator's.
func (c *Cluster) FindProfile(getenv func(string) string) (name string) {
	profiles, _ := client.Profiles(getenv) // unreadable profiles are of no use here
	for _, p := range profiles {
		isForCluster := len(p.APIURLs) > 0 && !isForeign(p, c)
		if isForCluster && (name == "" || p.OpsSeed != "") {
			name = p.Name
		}
	}
	return name
}

// IsInOtherClusterDirectory reports whether the working directory has the inventory of a cluster other than that of p.
func IsInOtherClusterDirectory(p client.Profile) bool {
	inv, err := inventory.Read(inventory.FileName)
	return err == nil && isForeign(p, &Cluster{Inventory: inventory.FileName, Parsed: inv})
}

// isForeign reports whether a profile is for a cluster other than c. It compares paths and addresses, because names and
// keys can't tell clusters apart: most are called unibus, two may share a company's CA, and a restored copy has all the
// keys of its original.
func isForeign(p client.Profile, c *Cluster) bool {
	if c.Parsed == nil || len(p.APIURLs) == 0 {
		return false
	}
	return !localfile.IsSameFile(inventoryBeside(p.OpsSeed), c.Inventory) && !listsAny(c.Parsed, p.APIURLs)
}

// listsAny reports whether any of the API URLs points to one of inv's nodes, or to its load balancer.
func listsAny(inv *inventory.Inventory, apiURLs []string) bool {
	knownAddresses := slices.Clone(inv.APIAuthorities)
	for _, n := range inv.Nodes {
		hosts := n.Addresses()
		if inventory.IsLoopback(n.Public) {
			hosts = append(hosts, "localhost")
		}
		for _, host := range hosts {
			knownAddresses = append(knownAddresses, net.JoinHostPort(host, strconv.Itoa(n.Ports.API)))
		}
	}

	normalize := func(address string) string { return strings.ToLower(strings.TrimSuffix(address, ":443")) }
	return slices.ContainsFunc(apiURLs, func(url string) bool {
		return slices.ContainsFunc(knownAddresses, func(address string) bool { return normalize(address) == normalize(nodes.HostPort(url)) })
	})
}
