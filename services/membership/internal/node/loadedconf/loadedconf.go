// Package loadedconf detects configuration drift. It compares the configuration that each nats-server has loaded with that
// of the other servers, and with the files on its disk.
//
// It only compares settings that could make an application work on one node and fail on another. Host-specific limits, such
// as storage and maximum connections, may differ.
package loadedconf

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

const (
	// settleTime is how long all servers' configurations must be unchanged before a difference is reported, because
	// servers reload one after another.
	settleTime = 25 * time.Second
	// maxListed is the number of differences that a warning lists.
	maxListed = 3
	// revisionFile is where unibusctl notes the last revision that it has applied to this node.
	revisionFile = "/etc/unibus/revision"
	applyCommand = "unibusctl cluster apply"
)

// Config is what a node tells the others about its server's configuration.
type Config struct {
	// Settings has values by kind and name. Nodes of different releases compare them, so their form must not change.
	Settings       map[string]string `json:"settings"`
	IsSettled      bool              `json:"settled"`            // Settings and Revision have not changed for settleTime
	Revision       int               `json:"revision,omitempty"` // 0 is unknown
	RoutePort      int               `json:"route_port"`
	AccountsDisk   int64             `json:"-"` // the sum of the accounts' limits, in bytes
	AccountsMemory int64             `json:"-"`

	mismatches           []string // between the accounts that the server's lists declare and those it has loaded
	showsListsNeedlessly bool     // see trackPublicLists
}

type varz struct {
	sys.Varz

	revision int // not from the server
}

// Reader tracks the configuration of one server. The zero value is ready for use.
type Reader struct {
	last           Config
	changedAt      time.Time
	seenMismatches []string
	needlessSince  time.Time // see trackPublicLists
}

// Read returns the server's configuration, or the last known one if the server does not respond. The result also says
// how the accounts that the server has loaded differ from those that its account lists declare.
func (r *Reader) Read(ctx context.Context, server *sys.Monitor, now time.Time) Config {
	v, err := server.Varz(ctx)
	var loaded accountz
	if err != nil || server.Read(ctx, "/accountz", &loaded) != nil {
		return r.last
	}

	r.update(varz{Varz: v, revision: readRevision()}, now)
	r.compareAccounts(sys.AppAccountsIn(v.Metadata), loaded)
	r.trackPublicLists(v.ShowsLists && len(sys.AppAccountsIn(v.Metadata)) > 1 && readLevel(ctx, server) >= stream.Level13, now)
	return r.last
}

func readRevision() int {
	text, _ := os.ReadFile(revisionFile) // a node that was set up in another way has none
	revision, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return revision
}

// update sets r.last to the settings in the server's /varz response, and tracks how long they have been unchanged.
func (r *Reader) update(v varz, now time.Time) {
	c := Config{Settings: map[string]string{"max_payload": strconv.Itoa(v.MaxPayload)}, RoutePort: v.Cluster.Port, Revision: v.revision}
	for name, limits := range sys.AppAccountsIn(v.Metadata) {
		c.Settings["account "+string(name)] = sys.AppAccounts{name: limits}.String()
		c.AccountsDisk += limits.Disk
		c.AccountsMemory += limits.Memory
	}
	for _, share := range sys.AppSharesIn(v.Metadata) {
		c.Settings["share "+strconv.Quote(share.String())] = "on"
	}

	if !maps.Equal(c.Settings, r.last.Settings) || c.Revision != r.last.Revision {
		r.changedAt = now
	}
	c.IsSettled = now.Sub(r.changedAt) >= settleTime
	r.last = c
}

// CheckDisk warns if the accounts may store more than the bytes that the node's disk has for them.
func (c Config) CheckDisk(available int64) []bus.NodeFault {
	return checkSpace(condition.DiskOvercommitted, "disk", c.AccountsDisk, available)
}

// CheckMemory is like CheckDisk, for memory streams and the server's limit of memory, which is 0 if it has none.
func (c Config) CheckMemory(limit int64) []bus.NodeFault {
	if limit <= 0 {
		return nil
	}
	return checkSpace(condition.MemoryOvercommitted, "memory", c.AccountsMemory, limit)
}

// checkSpace returns a warning if the accounts' combined limits for a resource (disk or memory) exceed what this node
// has available. Both values are in bytes.
func checkSpace(code bus.FaultCode, resource string, limits, available int64) []bus.NodeFault {
	// Assume that every stream has three replicas. Assuming the worst case, with all data on this node, would cause a
	// permanent warning in a correctly sized cluster.
	replicated := limits / stream.Replicas
	if replicated <= available {
		return nil
	}

	return []bus.NodeFault{{
		Code: code,
		What: fmt.Sprintf("the accounts may store %d MiB here with three replicas, more than the %d MiB that its %s has for them",
			replicated>>20, available>>20, resource),
		Next: "unibusctl account list",
	}}
}

// Compare returns a warning if node has missed a configuration revision, or has a setting that differs from the
// majority of nodes. all holds the known configurations, by node. Nothing is reported while any of them has changed
// recently.
func Compare(node string, all map[string]Config) []bus.NodeFault {
	local, isKnown := all[node]
	if !isKnown {
		return nil
	}

	newestRevision := 0
	for _, c := range all {
		if !c.IsSettled {
			return nil
		}
		newestRevision = max(newestRevision, c.Revision)
	}

	// The result looks like "its configuration differs from the others: it lacks account shop", or like "it is behind:
	// it has revision 3 of 4".
	differences := limitDifferences(describeDifferences(local, all))
	prefix := "its configuration differs from the others: it "
	if local.Revision > 0 && local.Revision < newestRevision {
		prefix = "it is behind: it "
		differences = slices.Insert(differences, 0, fmt.Sprintf("has revision %d of %d", local.Revision, newestRevision))
	}

	if len(differences) == 0 {
		return nil
	}
	return []bus.NodeFault{{Code: condition.ConfigDiffers, What: prefix + strings.Join(differences, ", "), Next: applyCommand}}
}

// describeDifferences returns a phrase for each setting in which local, one of the configurations in all, differs from
// the majority.
func describeDifferences(local Config, all map[string]Config) []string {
	allSettings := map[string]string{}
	for _, c := range all {
		maps.Copy(allSettings, c.Settings)
	}

	var differences []string
	for _, name := range slices.Sorted(maps.Keys(allSettings)) {
		value := local.Settings[name]
		nodesByValue := map[string]int{}
		for _, c := range all {
			nodesByValue[c.Settings[name]]++
		}

		switch {
		case 2*nodesByValue[value] > len(all): // the majority has the same value
		case value == "":
			differences = append(differences, "lacks "+name)
		case nodesByValue[value]+nodesByValue[""] == len(all): // no node has a different value, but some lack the setting
			differences = append(differences, "also has "+name)
		default:
			differences = append(differences, "has another limit for "+name)
		}
	}
	return differences
}

func limitDifferences(all []string) []string {
	if more := len(all) - maxListed; more > 0 {
		return append(slices.Clip(all[:maxListed]), fmt.Sprintf("and %d more", more))
	}
	return all
}
