// Package importer implements "unibusctl import", which loads users, rooms (message channels) and room memberships from
// another system, such as a database.
//
// The operator first exports the old data as one JSON object per line, using unibus field names and values (see
// docs/access/database-import.md). If any line is invalid, the whole file is rejected.
//
// An import compares the file with the cluster, and makes only two kinds of change:
//
//   - It creates the users, rooms and memberships that have never existed in the cluster. Each is written just as the
//     file describes it, so a user who is revoked in the file is never active, even briefly.
//   - It revokes a user in the cluster if the file says that the user is revoked.
//
// An import never reactivates a user who is revoked in the cluster. It only makes a user an admin if the operator lists
// that user with --admins. The same file and the same cluster state always lead to the same changes.
package importer

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/wording"
)

// Options control what is imported, and whether it is written.
type Options struct {
	File    string        // "-" is stdin
	Expect  Counts        // the counts that the file must have, since a truncated export is still valid; may be nil only in a dry run
	Admins  []string      // usernames or keys of the other system's admins who become admins here
	Write   bool          // false: a dry run
	Partial bool          // write the other documents if some are in conflict
	Timeout time.Duration // time limit of each change
}

// Report is the JSON output of an import.
type Report struct {
	Source      string                   `json:"source"`
	DryRun      bool                     `json:"dry_run"`
	Complete    bool                     `json:"complete" doc:"True if there were no conflicts and no failed changes."`
	Counts      map[Kind]map[Outcome]int `json:"counts" doc:"The totals for each kind of record, broken down by outcome."`
	Items       []Item                   `json:"items"`
	NotInSource map[Kind][]string        `json:"only_here" doc:"Users, rooms and members that are active in unibus but missing from the file, grouped by kind. A kind that the file has no records of isn't compared."`
}

// Read parses the import file o.File and checks that it has the numbers of users, rooms and members in o.Expect. It does not
// contact the cluster.
func Read(con dialog.Console, o Options) (*Documents, error) {
	if o.Write && o.Expect == nil { // Write is set by --yes
		return nil, clierr.Usagef("--yes needs --expect users=N,rooms=N,members=N with the counts from the system you are importing from")
	}

	docs, lineErrors, err := openDocuments(o.File, con.Stdin)
	if err != nil {
		return nil, err
	}
	if len(lineErrors) > 0 {
		return nil, reportLineErrors(con, docs.name, lineErrors)
	}

	if got := docs.counts(); o.Expect != nil && got.String() != o.Expect.String() {
		return nil, bus.E(bus.Invalid, "nothing was changed: the counts differ. The import file %s has %s, and --expect says %s",
			docs.name, got, o.Expect).
			WithHint("check the counts in the system you are importing from, and export the file again")
	}
	if o.Expect == nil && len(docs.users)+len(docs.rooms)+len(docs.members) == 0 { // an empty file would look like a clean dry run
		return nil, bus.E(bus.Invalid, "nothing was changed: import file %s has no documents (users, rooms or members)",
			docs.name).WithHint("check the command " +
			"that produced the file")
	}

	docs.admins, err = docs.resolveAdmins(o.Admins)
	return docs, err
}

// Run plans the import, performs it if o.Write is set, and prints a Report. An interrupted import can be resumed by running it
// again, because the same file yields the same plan minus the finished changes.
func Run(ctx context.Context, con dialog.Console, live *admin.Live, docs *Documents, o Options) error {
	// Plan the import. The usernames of new users may be reserved, or have been used before.
	planner := &planner{state: live.View.State(), docs: docs}
	newUsernames := map[bus.Handle]bus.UserKey{}
	for _, u := range docs.users {
		if _, _, known := planner.state.User(u.Key); !known {
			newUsernames[u.Handle] = u.Key
		}
	}
	var err error
	if planner.refusedHandles, err = live.Store.RefusedHandles(ctx, newUsernames); err != nil {
		return err
	}
	planner.plan()

	// Write the changes, unless something prevents it.
	report := &Report{Source: docs.name, Items: planner.items, NotInSource: planner.notInSource}

	// A cluster without any user records hasn't been bootstrapped.
	noAdmin := len(planner.state.Users()) == 0 && len(planner.state.UnreadableRecords()) == 0
	isBlocked := report.countConflicts() > 0 && !o.Partial
	report.DryRun = !o.Write || noAdmin || isBlocked
	var writeErr error
	if !report.DryRun {
		writeErr = report.applyChanges(ctx, con, live, o.Timeout)
	}

	conflicts := report.countConflicts() // a write can add conflicts
	report.Counts = countOutcomes(report.Items)
	report.Complete = conflicts == 0 && writeErr == nil
	if err := report.print(con); err != nil {
		return err
	}

	switch {
	case writeErr != nil:
		return writeErr
	case noAdmin:
		return bus.E(bus.Conflict, "nothing was changed: the cluster has no first admin yet, so bootstrap it before you import").
			WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
	case conflicts > 0 && report.DryRun:
		return bus.E(bus.Conflict, "nothing was changed: %s in conflict and cannot be imported",
			wording.CountAre(conflicts, "document")).WithHint("the report explains each conflict. " +
			"To import only the documents without conflicts, add --partial")
	case conflicts > 0 && !o.Partial:
		return bus.E(bus.Conflict, "the import is incomplete: %s in conflict; the other documents were imported",
			wording.CountAre(conflicts, "document")).WithHint("read the report, which explains each conflict")
	case report.DryRun:
		con.Infof("nothing was changed. Next: run the same command with --yes")
	}
	return nil
}

// reportLineErrors returns the first invalid line as an error, which is printed even with --quiet, and prints the other
// invalid lines.
func reportLineErrors(con dialog.Console, name string, lineErrors []lineError) error {
	for _, r := range lineErrors[1:] {
		con.Infof("%s:%d: %s", name, r.line, r.reason)
	}
	if len(lineErrors) == maxLineErrors {
		con.Infof("%s: too many errors, so the remaining lines were not read", name)
	}
	return bus.E(bus.Invalid, "nothing was changed: %s:%d: %s", name, lineErrors[0].line,
		lineErrors[0].reason).WithHint("unibusctl import --help")
}

func (r *Report) countConflicts() (n int) {
	for _, i := range r.Items {
		if i.Outcome == Conflict {
			n++
		}
	}
	return n
}

// progressInterval is the minimum time between progress lines during an import.
const progressInterval = 3 * time.Second

// writeResult is the result of one change.
type writeResult struct {
	bus.Change
	err error
}

// applyChanges writes the import's planned changes to the cluster, and waits until each is confirmed. It works in four
// stages, with the changes of a stage running concurrently: revoke users, create users, create rooms, and add members.
//
// If the cluster rejects a change, its item is marked as a conflict, and the import continues. If the outcome of a
// change is unknown, the import stops.
func (r *Report) applyChanges(ctx context.Context, con dialog.Console, live *admin.Live, timeout time.Duration) error {
	revokes := r.itemsWhere(func(item *Item) bool { return item.Outcome == Revoke })
	stages := []importStage{{revokes, admin.MaxConcurrentUserChanges}}
	for _, kind := range kinds {
		creations := r.itemsWhere(func(item *Item) bool { return item.Outcome == Create && item.Kind == kind })
		concurrency := admin.MaxConcurrentChanges
		if kind == Users {
			concurrency = admin.MaxConcurrentUserChanges
		}
		stages = append(stages, importStage{creations, concurrency})
	}

	progress := importProgress{con: con, lastShown: con.Now()}
	for _, stage := range stages {
		progress.total += len(stage.items)
	}

	for _, stage := range stages {
		items := stage.items
		group := func(n int) string { return items[n].serialGroup(n) } // a group's items are written one at a time
		write := func(n int) (writeResult, error) { return items[n].write(ctx, live, timeout) }
		record := func(n int, result writeResult) error { return progress.record(items[n], result) } // called in order
		if err := admin.RunConcurrently(len(items), stage.concurrency, group, write, record); err != nil {
			return bus.E(bus.CodeOf(err), "the import stopped with %d of %d done: %w", progress.done, progress.total, err).
				WithHint("repeat the command to continue")
		}
	}

	if unconfirmed := progress.unconfirmedRevokes; len(unconfirmed) > 0 {
		return bus.E(bus.Unavailable, "the import finished, but these revocations are not confirmed on every node: %s",
			strings.Join(unconfirmed, ", ")).
			WithHint("repeat the revocation for each of these users, starting with: unibusctl user revoke %s --yes", unconfirmed[0])
	}
	return nil
}

// importStage is a set of items that may be written concurrently.
type importStage struct {
	items       []*Item
	concurrency int
}

func (r *Report) itemsWhere(keep func(*Item) bool) (items []*Item) {
	for n := range r.Items {
		if item := &r.Items[n]; keep(item) {
			items = append(items, item)
		}
	}
	return items
}

// write makes the item's change. Any error goes into the result. An error that leaves the outcome unknown is also
// returned, to stop the import.
func (i *Item) write(ctx context.Context, live *admin.Live, timeout time.Duration) (writeResult, error) {
	if err := ctx.Err(); err != nil {
		err = bus.E(bus.Unavailable, "interrupted: %w", err)
		return writeResult{err: err}, err
	}

	// An interrupt doesn't cancel a change that has begun.
	change, err := i.apply(context.WithoutCancel(ctx), live, timeout)
	if isOutcomeUnknown(err) {
		return writeResult{change, err}, err
	}
	return writeResult{change, err}, nil
}

func isOutcomeUnknown(err error) bool {
	code := bus.CodeOf(err)
	return code == bus.Unavailable || code == bus.Internal
}

// importProgress counts the changes that an import has written, and shows that count from time to time.
type importProgress struct {
	con                dialog.Console
	done, total        int
	lastShown          time.Time
	unconfirmedRevokes []string // usernames
}

// record marks item as done or in conflict, according to the result of writing it. It returns an error if the import
// must stop because a stored change isn't confirmed.
func (p *importProgress) record(item *Item, result writeResult) error {
	if isOutcomeUnknown(result.err) {
		return nil // Item.write has already stopped the import
	}
	if result.err != nil { // the cluster rejected the change
		item.Outcome = Conflict
		item.Detail = result.err.Error()
		return nil
	}

	item.Done = true
	p.done++
	if now := p.con.Now(); now.Sub(p.lastShown) > progressInterval {
		p.lastShown = now
		p.con.Infof("importing: %d of %d done", p.done, p.total)
	}

	switch {
	case result.Verified:
		return nil
	case item.Outcome == Revoke && len(result.Waiting) == 0:
		// Every service has confirmed the revocation, but some NATS server hasn't confirmed closing the user's
		// connections. Continue, because further revocations only remove access, and report this one at the end.
		p.unconfirmedRevokes = append(p.unconfirmedRevokes, item.Name)
		return nil
	default: // the services in Waiting didn't respond in time
		return bus.E(bus.Unavailable, "%s: %w: still waiting for %s",
			result.What, clierr.ErrNotConfirmed, strings.Join(result.Waiting, ", "))
	}
}

// serialGroup returns the group of the item at index n. Items in the same group aren't written concurrently. This
// limits how many durable rooms are created at a time, because each needs a stream.
func (i *Item) serialGroup(n int) string {
	if i.room != nil && i.room.Durable && !i.room.Archived {
		return fmt.Sprint("stream ", n%admin.MaxConcurrentStreamChanges)
	}
	return fmt.Sprint(n)
}

// apply makes the item's change and records it in the audit log. Exactly one of the item's user, room, member and
// revoke fields is set, and says what to do. The result tells whether the change was confirmed.
func (i *Item) apply(ctx context.Context, live *admin.Live, timeout time.Duration) (bus.Change, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	switch {
	case i.user != nil:
		entry := bus.AuditEntry{User: i.user.Key.NKey(), Detail: fmt.Sprintf("handle %s role %s status %s", i.user.Handle,
			i.user.Role, i.user.Status)}

		// live.Change runs the function, and writes the audit entry before and after it.
		return live.Change(ctx, "user.import", entry, func() (change.Result, error) { return live.Store.ImportUser(ctx, *i.user) })
	case i.room != nil:
		return live.ImportRoom(ctx, *i.room)
	case i.member != nil:
		entry := bus.AuditEntry{User: i.member.user.NKey(), Room: i.member.room, Detail: "role " + string(i.member.role)}
		return live.Change(ctx, "room.member.import", entry, func() (change.Result, error) {
			return live.Store.ImportMember(ctx, i.member.room, i.member.user, i.member.role)
		})
	}

	// The item is a revocation.
	entry := bus.AuditEntry{User: i.revoke.NKey(), Detail: "revoked in the system that is imported"}
	return live.Change(ctx, audit.UserRevoke, entry,
		func() (change.Result, error) { return live.Store.RevokePerson(ctx, i.revoke.Hex()) })
}

// print writes the report as JSON, or as a table of items followed by a table of totals.
func (r *Report) print(con dialog.Console) error {
	if con.Invoked().JSON {
		return con.Print(r, nil)
	}

	items := con.FormatTable(func(t table.Writer) { r.fillItems(con, t) })
	con.PrintText(items + "\n\n" + con.FormatTable(r.fillTotals) + "\n")
	for _, kind := range kinds {
		if names := r.NotInSource[kind]; len(names) > 0 {
			con.Printf("%s here that are not in %s: %s", kind, r.Source, strings.Join(names, " "))
		}
	}
	return nil
}

// fillItems adds a row for each imported item to t.
func (r *Report) fillItems(con dialog.Printer, t table.Writer) {
	t.AppendHeader(table.Row{"kind", "name", "outcome", "", "source"})
	for _, item := range r.Items {
		outcome := string(item.Outcome)
		if item.Done {
			outcome = map[Outcome]string{Create: "created", Revoke: "revoked"}[item.Outcome]
		}
		t.AppendRow(table.Row{item.Kind, item.Name, outcome, con.CompleteCommands(item.Detail), item.Source})
	}
}

// fillTotals adds a row to t for each kind of item, with the count of each outcome.
func (r *Report) fillTotals(t table.Writer) {
	header := table.Row{"kind"}
	for _, o := range outcomes {
		header = append(header, string(o))
	}

	// The last column counts what exists in the cluster but not in the import file.
	t.AppendHeader(append(header, "only here"))
	for _, kind := range kinds {
		row := table.Row{kind}
		for _, o := range outcomes {
			row = append(row, r.Counts[kind][o])
		}
		t.AppendRow(append(row, len(r.NotInSource[kind])))
	}
}

// Counts is the number of documents of each kind.
type Counts map[Kind]int

func (c Counts) String() string {
	return fmt.Sprintf("users=%d,rooms=%d,members=%d", c[Users], c[Rooms], c[Members])
}

// ParseCounts parses a list such as users=41,rooms=12. The count of a missing kind is 0.
func ParseCounts(s string) (Counts, error) {
	c := Counts{}
	for part := range strings.SplitSeq(s, ",") {
		name, number, _ := strings.Cut(part, "=")
		kind := Kind(strings.TrimSpace(name))
		n, err := strconv.Atoi(strings.TrimSpace(number))
		if _, twice := c[kind]; err != nil || n < 0 || twice || !slices.Contains(kinds, kind) {
			return nil, fmt.Errorf("%s is not a list such as users=41,rooms=12,members=63", wording.Quote(s))
		}
		c[kind] = n
	}
	return c, nil
}
