package deploy

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
)

// installation is the state of a node before a run.
type installation struct {
	err            error // why the node could not be read
	record         *applied.Record
	revision       int               // the last revision that the node has fully applied
	level          stream.Level      // the storage format level of its store
	drifted        []string          // the paths of the files that something else has changed
	installedFiles map[string][]byte // its generated files and its own certificates, by name

	join            remote.JoinState
	isRecordDamaged bool
}

func (i *installation) isDeployed() bool { return len(i.installedFiles[nodeconf.NodeConf]) > 0 }

// readInstallation reads what is installed on node h: its generated files, certificates and record of applied changes.
// If the node can't be read, the error is stored in the result rather than returned. A corrupt record only sets
// isRecordDamaged.
func readInstallation(ctx context.Context, h *remote.Host) (i installation, err error) {
	output, err := h.Run(ctx, "applied_state") // a function of the shell script that runs on the node
	if err != nil {
		return installation{err: err}, nil // the caller decides whether it can do without the node
	}
	i.installedFiles, err = h.Read(ctx, slices.Concat(nodeconf.TemplateNames(), pki.LeafFiles())...)
	if err != nil {
		return installation{err: err}, nil
	}

	i.revision, _ = strconv.Atoi(output.Get("revision")) // 0 means unknown
	i.level = parseStoreLevel(output)
	i.join = output.JoinState()
	i.drifted = output.All("drifted") // the files that something else has changed

	i.record, err = parseRecord(output)
	if bus.CodeOf(err) == bus.Invalid {
		i.isRecordDamaged = true
		return i, nil
	}
	return i, err
}

func parseRecord(output remote.ScriptOutput) (*applied.Record, error) {
	if len(output.All("record")) == 0 {
		return nil, nil
	}
	data, _ := base64.StdEncoding.DecodeString(output.Get("record")) // if this fails, Parse rejects the partial data
	return applied.Parse(data)
}

// readNodes reads the state of every node, and sets d.record and d.level to the newest found. It includes nodes that
// aren't selected, because any of them may have the newest record of applied changes. It fails if a record is corrupt
// and no node has a readable one.
func (d *deployment) readNodes(ctx context.Context) error {
	installations, err := nodes.MapConcurrently(d.allNodes, func(h *host) (installation, error) { return readInstallation(ctx, h.Host) })
	if err != nil {
		return err
	}

	nodeWithCorruptRecord := ""
	for i, h := range d.allNodes {
		h.installation = installations[i]
		d.record = applied.Newest(d.record, h.record)
		d.level = max(d.level, h.level)
		if h.isRecordDamaged {
			nodeWithCorruptRecord = h.Name
			d.Infof("WARNING: the record of applied changes in %s on %s is damaged", applied.Path, h.Name)
		}
	}

	if nodeWithCorruptRecord != "" && d.record == nil && !d.options.Overwrite {
		return bus.E(bus.Conflict, "no node has a readable record of the applied changes, "+
			"so this command can't check whether it would undo another operator's change").
			WithHint("if you are sure that your files are up to date: unibusctl cluster apply --overwrite")
	}
	return ctx.Err()
}

// adoptCertificates copies node certificates that another operator has renewed into the PKI directory dir, so that this
// run doesn't reinstall the old ones.
func (d *deployment) adoptCertificates(dir pki.Dir) error {
	for _, h := range d.allNodes {
		if !h.isDeployed() || !localfile.Exists(dir.CACert(pki.ClientCA)) { // there is nothing to copy from, or no PKI directory to copy to
			continue
		}
		hasChanged, err := dir.AdoptLeaves(h.Name, h.installedFiles)
		if err != nil {
			return err
		}
		if hasChanged {
			d.Infof("Node %s has newer certificates, which were copied to %s", h.Name, dir)
		}
	}
	return nil
}

func (d *deployment) newRevision(changes []applied.Change) applied.Revision {
	return applied.Revision{
		At: d.Now(), By: cmp.Or(d.options.Operator, remote.Operator()), Changes: changes, Activates: d.isApply,
		Command: strings.TrimPrefix(d.Invoked().Command, dialog.Program+" "),
	}
}

// saveRecord writes d.record, the record of applied changes, to each deployed, reachable node that doesn't have it yet.
func (d *deployment) saveRecord(ctx context.Context, lock remote.Lock) error {
	data := d.record.Encode()
	_, err := nodes.MapConcurrently(d.allNodes, func(h *host) (remote.ScriptOutput, error) {
		isUpToDate := h.record != nil && slices.Equal(h.record.Encode(), data)
		if h.err != nil || isUpToDate || !h.isDeployed() {
			return nil, nil
		}

		h.record = d.record
		output, err := lock.On(h.Host).Change(ctx, "applied_save", base64.StdEncoding.EncodeToString(data))
		if !slices.Contains(d.selected, h) { // ignore errors from unselected nodes, so that a broken node can't block the repair of another
			return nil, nil
		}
		return output, err
	})
	return err
}

// saveSeen updates the seen file, which records what the operator's directory last saw on the nodes. A failure is only
// a warning, because a script may run from a read-only directory.
func (d *deployment) saveSeen(seen applied.Seen) {
	if d.seen != nil && maps.Equal(seen, d.seen) {
		return
	}
	if err := seen.Write(d.inventory.Path); err != nil {
		d.WarnAlways("cannot record this change in the cluster directory, "+
			"so a later run may wrongly report that your files are outdated: %v", err)
	}
	d.seen = seen
}

// amendRecord updates the nodes' record of the applied configuration, after a change that doesn't come from nodes.env
// or nats.conf, such as a rollback. items is the whole new configuration, and historyEntries describe the change for
// the record's history.
//
// d.record must not be nil. Callers don't create a record for a cluster without one, because nothing shows that the
// cluster runs the operator's files.
func (d *deployment) amendRecord(ctx context.Context, lock remote.Lock, items applied.Items, historyEntries []applied.Change) error {
	changedItems := applied.Diff(d.record.Items, items)
	d.record = d.record.Next(d.record.Files, items, d.newRevision(historyEntries))
	saveErr := d.saveRecord(ctx, lock)

	// d.seen has a digest of each item as the operator's directory last knew it, to detect outdated files. Update only
	// the items that we changed, so that other operators' changes still count as unknown. This also happens after
	// saveErr, when some nodes may have the new record.
	if d.seen != nil {
		seen := maps.Clone(d.seen)
		for _, c := range changedItems {
			seen[c.Item] = applied.Digest([]byte(items[c.Item]))
		}
		maps.DeleteFunc(seen, func(_ applied.Item, digest string) bool { return digest == "" }) // the digest of a removed item is ""
		d.saveSeen(seen)
	}
	return saveErr
}

// FetchRecord returns the newest record of applied changes on the nodes of an inventory, or nil if they have none. At
// least one node must respond.
func FetchRecord(ctx context.Context, c dialog.Console, o Options) (*applied.Record, error) {
	d, err := newDeployment(c, o)
	if err != nil {
		return nil, err
	}
	return FetchRecordFrom(ctx, c, d.allHosts, remote.Access{SSHConfig: o.SSHConfig})
}

// FetchRecordFrom returns the newest record of applied changes on the given hosts, or nil if they have none. Because
// hosts may be out of date, it also asks any other nodes that the record lists. It warns about nodes that can't be
// asked, and fails if that is true of all hosts.
func FetchRecordFrom(ctx context.Context, c dialog.Console, hosts []*remote.Host, access remote.Access) (*applied.Record, error) {
	newest, failures := askForRecords(ctx, hosts)
	if len(failures) == len(hosts) {
		return nil, failures[0]
	}

	if newest != nil {
		unasked := slices.DeleteFunc(recordedHosts(newest, access), func(h *remote.Host) bool {
			return slices.ContainsFunc(hosts, func(asked *remote.Host) bool { return asked.Login(ctx) == h.Login(ctx) })
		})
		otherRecord, moreFailures := askForRecords(ctx, unasked)
		newest = applied.Newest(newest, otherRecord)
		failures = append(failures, moreFailures...)
	}

	for _, err := range failures {
		c.Infof("WARNING: a node may have a newer record of the applied changes: %v", err)
	}
	return newest, ctx.Err()
}

// recordedHosts returns the nodes of the inventory that is stored in r, or nil if that inventory is invalid.
func recordedHosts(r *applied.Record, access remote.Access) []*remote.Host {
	inv, err := inventory.Parse(applied.Path, []byte(r.Inventory))
	if err != nil {
		return nil // the code that uses that inventory reports the error
	}
	hosts, _ := remote.Hosts(inv, access)
	return hosts
}

// askForRecords fetches the record of applied changes from each host, and returns the newest. failures has an error for
// each host that failed.
func askForRecords(ctx context.Context, hosts []*remote.Host) (newest *applied.Record, failures []error) {
	records, err := nodes.MapConcurrently(hosts, func(h *remote.Host) (*applied.Record, error) {
		output, err := h.Run(ctx, "applied_record")
		if err != nil {
			return nil, err
		}
		record, err := parseRecord(output)
		if record != nil {
			keepLogin(ctx, record, output.Get("node"), h.Login(ctx)) // keeps using the ssh login that has just worked, whatever the record says
		}
		return record, err
	})

	// Split the joined error into one per host.
	var joined interface{ Unwrap() []error }
	if errors.As(err, &joined) {
		failures = joined.Unwrap()
	}
	return applied.Newest(records...), failures
}

// keepLogin makes this command go on using the ssh login that just reached node, so that the login stored in the record
// can't replace it.
func keepLogin(ctx context.Context, record *applied.Record, node, login string) {
	for _, h := range recordedHosts(record, remote.Access{}) {
		if h.Name == node {
			remote.UseLogin(ctx, h.Node, login)
		}
	}
}
