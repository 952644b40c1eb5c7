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
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// installation is what a node has before a run.
type installation struct {
	err      error // why the node could not be read
	record   *applied.Record
	revision int               // the last one that it has got in full
	level    stream.Level      // of its store
	drifted  []string          // the paths of the files that something else has changed
	present  map[string][]byte // its generated files and its own certificates, by name

	join            remote.JoinState
	isRecordDamaged bool
}

func (i *installation) isDeployed() bool { return len(i.present[nodeconf.NodeConf]) > 0 }

func readInstallation(ctx context.Context, h *remote.Host) (i installation, err error) {
	output, err := h.Run(ctx, "applied_state")
	if err == nil {
		i.present, err = h.Read(ctx, slices.Concat(nodeconf.TemplateNames(), pki.LeafFiles())...)
	}
	if err != nil {
		return installation{err: err}, nil // the caller decides whether it can do without the node
	}
	i.revision, _ = strconv.Atoi(output.Get("revision")) // 0 is unknown
	i.level = parseStoreLevel(output)
	i.join = output.JoinState()
	i.drifted = output.All("drifted")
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
	data, _ := base64.StdEncoding.DecodeString(output.Get("record")) // Parse refuses the remains
	return applied.Parse(data)
}

// readNodes reads all nodes that answer, also those that are not selected: the newest record on any of them counts.
func (d *deployment) readNodes(ctx context.Context) error {
	found, err := nodes.MapConcurrently(d.allNodes, func(h *host) (installation, error) { return readInstallation(ctx, h.Host) })
	if err != nil {
		return err
	}
	damaged := ""
	for i, h := range d.allNodes {
		h.installation = found[i]
		d.record = applied.Newest(d.record, h.record)
		d.level = max(d.level, h.level)
		if h.isRecordDamaged {
			damaged = h.Name
			d.Infof("WARNING: the record of applied changes in %s on %s is damaged", applied.Path, h.Name)
		}
	}
	if damaged != "" && d.record == nil && !d.options.Overwrite {
		return bus.E(bus.Conflict, "no node has a readable record of the applied changes, "+
			"so this command can't check whether it would undo another operator's change").
			WithHint("if you are sure that your files are up to date: unibusctl cluster apply --overwrite")
	}
	return ctx.Err()
}

// adoptCertificates takes the certificates that another operator has renewed into the PKI directory, so that this one does not
// bring the old ones back.
func (d *deployment) adoptCertificates(dir pki.Dir) error {
	for _, h := range d.allNodes {
		if !h.isDeployed() || !term.Exists(dir.CACert(pki.ClientCA)) {
			continue
		}
		hasChanged, err := dir.AdoptLeaves(h.Name, h.present)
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
		Command: strings.TrimPrefix(d.Command, term.Program+" "),
	}
}

// saveRecord gives d.record to each deployed node that answers and lacks it.
func (d *deployment) saveRecord(ctx context.Context, lock remote.Lock) error {
	data := d.record.Encode()
	_, err := nodes.MapConcurrently(d.allNodes, func(h *host) (remote.ScriptOutput, error) {
		hasIt := h.record != nil && slices.Equal(h.record.Encode(), data)
		if h.err != nil || hasIt || !h.isDeployed() {
			return nil, nil
		}
		h.record = d.record
		output, err := lock.On(h.Host).Change(ctx, "applied_save", base64.StdEncoding.EncodeToString(data))
		if !slices.Contains(d.selected, h) { // a sick node must not hold up the repair of another
			return nil, nil
		}
		return output, err
	})
	return err
}

// saveSeen writes what the directory has now seen. A script may run from a directory in which it cannot write.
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

// amendRecord records a change that does not come from nodes.env or nats.conf. The directory has then seen that change, but no
// other. A cluster without a record gets none, because nothing says that these files are what it runs.
func (d *deployment) amendRecord(ctx context.Context, lock remote.Lock, items applied.Items, changes []applied.Change) error {
	amended := applied.Diff(d.record.Items, items)
	d.record = d.record.Next(d.record.Files, items, d.newRevision(changes))
	err := d.saveRecord(ctx, lock)
	if d.seen != nil {
		seen := maps.Clone(d.seen)
		for _, c := range amended {
			seen[c.Item] = applied.Digest([]byte(items[c.Item]))
		}
		maps.DeleteFunc(seen, func(_ applied.Item, digest string) bool { return digest == "" })
		d.saveSeen(seen)
	}
	return err
}

// FetchRecord returns the newest record on the nodes of an inventory, or nil if they have none. It needs one node that answers.
func FetchRecord(ctx context.Context, c *term.Console, o Options) (*applied.Record, error) {
	d, err := newDeployment(c, o)
	if err != nil {
		return nil, err
	}
	return FetchRecordFrom(ctx, c, d.allHosts, remote.Access{SSHConfig: o.SSHConfig})
}

// FetchRecordFrom is like FetchRecord. It also asks the nodes that only the record names, because hosts may be out of date.
func FetchRecordFrom(ctx context.Context, c *term.Console, hosts []*remote.Host, by remote.Access) (*applied.Record, error) {
	newest, failures := askForRecords(ctx, hosts)
	if len(failures) == len(hosts) {
		return nil, failures[0]
	}
	if newest != nil {
		others := slices.DeleteFunc(recordedHosts(newest, by), func(h *remote.Host) bool {
			return slices.ContainsFunc(hosts, func(asked *remote.Host) bool { return asked.Login(ctx) == h.Login(ctx) })
		})
		theirs, more := askForRecords(ctx, others)
		newest = applied.Newest(newest, theirs)
		failures = append(failures, more...)
	}
	for _, err := range failures {
		c.Infof("WARNING: a node may have a newer record of the applied changes: %v", err)
	}
	return newest, ctx.Err()
}

func recordedHosts(r *applied.Record, by remote.Access) []*remote.Host {
	inv, err := inventory.Parse(applied.Path, []byte(r.Inventory))
	if err != nil {
		return nil // whoever uses that inventory reports it
	}
	hosts, _ := remote.Hosts(inv, by)
	return hosts
}

func askForRecords(ctx context.Context, hosts []*remote.Host) (newest *applied.Record, failures []error) {
	records, err := nodes.MapConcurrently(hosts, func(h *remote.Host) (*applied.Record, error) {
		output, err := h.Run(ctx, "applied_record")
		if err != nil {
			return nil, err
		}
		record, err := parseRecord(output)
		if record != nil {
			keepLogin(ctx, record, output.Get("node"), h.Login(ctx))
		}
		return record, err
	})
	var joined interface{ Unwrap() []error }
	if errors.As(err, &joined) {
		failures = joined.Unwrap()
	}
	return applied.Newest(records...), failures
}

// keepLogin makes the login by which a node has sent its record the operator's own, so that the one in the record cannot replace it.
func keepLogin(ctx context.Context, record *applied.Record, node, login string) {
	for _, h := range recordedHosts(record, remote.Access{}) {
		if h.Name == node {
			remote.UseLogin(ctx, h.Node, login)
		}
	}
}
