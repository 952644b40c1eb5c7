package ui

import (
	"context"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/selftest"
	"unibus.internal/internal/control/audit"
)

// A page of the audit log ends at the first of these limits, and links to the older entries.
const (
	auditEventsPerPage = 100
	maxAuditBatches    = 10
	auditSearchTime    = 4 * time.Second
)

// auditPage is the data of the audit log page.
type auditPage struct {
	Headline string       `json:"say"`
	Since    time.Time    `json:"since,omitzero"` // the period that the events cover; zero if it is unknown or unlimited
	Until    time.Time    `json:"until,omitzero"` // zero: now
	Events   []auditEvent `json:"events"`         // the newest first
	Older    string       `json:"older"`          // the cursor of the next page; empty on the last

	OmittedRooms int `json:"omitted_rooms"` // owned rooms that weren't read
}

// auditScope is the part of the audit log that the user may read and has asked for.
type auditScope struct {
	sources []auditSource
	names   map[string]string // by nkey

	// prepare adds the names that a batch needs, and removes the entries that the page leaves out in every view.
	prepare func(ctx context.Context, batch []bus.AuditRecord) ([]bus.AuditRecord, error)
}

// loadAuditPage returns the page of the audit log that address selects: see parseAuditFilter.
func (s *server) loadAuditPage(ctx context.Context, address string) (any, error) {
	filter, err := parseAuditFilter(address, s.now())
	if err != nil {
		return nil, err
	}

	on := onAccess | onAudit
	if filter.before != "" { // new entries don't reach an older page
		on = onAccess
	}
	if s.manager.isAdminOrAuditor() {
		return reuseList(ctx, listKey{name: "audit"}, on, func() (auditPage, error) { return s.readWholeAudit(ctx, filter) })
	}

	rooms := s.manager.ownedRoomsIn(filter)
	key := listKey{"audit of rooms", len(rooms)} // a room is subscribed a moment after the change of access
	return reuseList(ctx, key, on, func() (auditPage, error) { return s.readAuditOfRooms(ctx, filter, rooms) })
}

// readWholeAudit returns a page for an admin or auditor.
func (s *server) readWholeAudit(ctx context.Context, filter auditFilter) (auditPage, error) {
	scope := auditScope{names: map[string]string{}}
	for _, q := range filter.queries() {
		scope.sources = append(scope.sources, func(ctx context.Context, before string) ([]bus.AuditRecord, string, error) {
			q.After = before
			return s.API.Audit(ctx, q)
		})
	}
	scope.prepare = func(ctx context.Context, batch []bus.AuditRecord) ([]bus.AuditRecord, error) {
		err := s.addAuditNames(ctx, batch, scope.names)
		if filter.user == "" && filter.room == "" { // hide the routine steps of unibusctl doctor
			batch = slices.DeleteFunc(batch, func(r bus.AuditRecord) bool { return selftest.IsRoutine(r.AuditEntry, scope.names[r.User]) })
		}
		return batch, err
	}

	page, err := readAuditPage(ctx, scope, filter)
	if err != nil {
		return page, err
	}
	if err := s.relabelRoomTypos(ctx, page.Events); err != nil {
		return page, err
	}
	if filter.view.kinds != nil { // a typo is no denial
		page.Events = slices.DeleteFunc(page.Events, func(e auditEvent) bool { return e.Kind == "typo" })
	}

	switch {
	case filter.view.title != "":
		page.Headline = filter.view.title
	case page.Older != "" || filter.before != "":
		page.Headline = strings.TrimSuffix(auditHeadline(page.Events), ".") + " in these entries."
	default:
		page.Headline = auditHeadline(page.Events)
	}
	return page, nil
}

// addAuditNames looks up the users and actors of records that names lacks. An unknown key gets an empty name.
func (s *server) addAuditNames(ctx context.Context, records []bus.AuditRecord, names map[string]string) error {
	var keys []bus.UserKey
	for _, r := range records {
		for _, nkey := range []string{r.User, r.Actor} {
			if _, isKnown := names[nkey]; isKnown {
				continue
			}
			names[nkey] = ""
			if key, err := bus.ParseUserKey(nkey); err == nil { // otherwise it is empty, an operator, or what a stranger has sent
				keys = append(keys, key)
			}
		}
	}

	users, err := s.API.UsersByKey(ctx, keys)
	for _, u := range users {
		names[u.NKey] = string(u.Handle)
		if u.Kind().IsHook() {
			names[u.NKey] = u.Hook + " (hook)"
		}
	}
	return err
}

// ownedRoomsIn returns the subscribed rooms that the user owns and the filter selects.
func (rm *roomManager) ownedRoomsIn(filter auditFilter) (rooms []*room) {
	if filter.account != "" { // room entries are never about an account
		return nil
	}

	owned := rm.ownedRooms()
	rm.mu.Lock()
	defer rm.mu.Unlock()
	for _, id := range owned {
		if r := rm.rooms[id]; r != nil && (filter.room == "" || filter.room == id) {
			rooms = append(rooms, r)
		}
	}
	return rooms
}

// readAuditOfRooms returns a page of the changes in rooms that the user owns.
func (s *server) readAuditOfRooms(ctx context.Context, filter auditFilter, rooms []*room) (auditPage, error) {
	scope := auditScope{names: map[string]string{}}
	for _, r := range rooms[:min(len(rooms), maxRoomsQueried)] {
		q := filter.withPeriod(bus.AuditQuery{})
		scope.sources = append(scope.sources, func(ctx context.Context, before string) ([]bus.AuditRecord, string, error) {
			q.After = before
			return s.API.RoomAudit(ctx, r.ID(), q)
		})

		s.manager.loadMembers(ctx, r)
		s.manager.mu.Lock()
		for _, m := range r.members {
			scope.names[m.NKey] = m.DisplayName()
		}
		s.manager.mu.Unlock()
	}

	// A room's log has no filter by user.
	isWanted := func(nkey string) bool { return filter.user == "" || strings.EqualFold(scope.names[nkey], filter.user) }
	scope.prepare = func(_ context.Context, batch []bus.AuditRecord) ([]bus.AuditRecord, error) {
		return slices.DeleteFunc(batch, func(r bus.AuditRecord) bool { return !isWanted(r.User) && !isWanted(r.Actor) }), nil
	}

	page, err := readAuditPage(ctx, scope, filter)
	page.Headline = "Changes in your rooms"
	page.OmittedRooms = len(rooms) - len(scope.sources)
	return page, err
}

// readAuditPage reads backwards until it has a page of the filter's view. It doesn't set the headline.
func readAuditPage(ctx context.Context, scope auditScope, filter auditFilter) (auditPage, error) {
	reader := newAuditReader(scope.sources, filter.before)
	collector := auditCollector{view: filter.view, names: scope.names, mergeKeys: map[string]bool{}}
	began := time.Now()
	for range maxAuditBatches {
		batch, err := reader.nextBatch(ctx)
		if err != nil {
			return auditPage{}, err
		}
		if batch, err = scope.prepare(ctx, batch); err != nil {
			return auditPage{}, err
		}

		if allFit := collector.add(batch); !allFit {
			return collector.page(filter, audit.CursorOf(collector.records[len(collector.records)-1])), nil
		}
		if reader.horizon == "" || time.Since(began) > auditSearchTime {
			break
		}
	}
	return collector.page(filter, reader.horizon), nil
}

// auditCollector gathers the entries of one page, newest first.
type auditCollector struct {
	view      auditView
	names     map[string]string
	records   []bus.AuditRecord
	events    int // repeats count once
	mergeKeys map[string]bool
}

// add takes the entries of batch that belong to the view, and reports whether the page had room for all of them.
func (c *auditCollector) add(batch []bus.AuditRecord) (allFit bool) {
	for _, r := range batch {
		e, isShown := newAuditEvent(r, c.names)
		if !isShown || !c.view.includes(r, e) {
			continue
		}

		if isRepeat := e.mergeKey != "" && c.mergeKeys[e.mergeKey]; !isRepeat {
			if c.events == auditEventsPerPage {
				return false
			}
			c.events++
			c.mergeKeys[e.mergeKey] = true
		}
		c.records = append(c.records, r)
	}
	return true
}

// page returns the collected entries as a page. older is the cursor of the next page, if there is one.
func (c *auditCollector) page(filter auditFilter, older string) auditPage {
	slices.Reverse(c.records) // entries of the same millisecond keep the log's order
	page := auditPage{Since: filter.since, Until: filter.until, Events: toAuditEvents(c.records, c.names), Older: older}
	if older != "" {
		page.Since = time.Time{}
	}
	if len(c.records) == 0 {
		return page
	}

	if older != "" {
		page.Since = c.records[0].At // toAuditEvents has sorted them
	}
	if filter.before != "" {
		page.Until = page.Events[0].At
	}
	return page
}
