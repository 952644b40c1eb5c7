package api

import (
	"context"
	"net/http"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/audit"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
)

type auditAnswer struct {
	Records []bus.AuditRecord `json:"records"`
	Next    string            `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. Empty on the last page."`
}

type auditReportAnswer struct {
	Report bus.AuditReport `json:"report"`
}

type auditQuery struct {
	User   apibody.UserName          `query:"user" doc:"Only include entries that affect this user. A username matches every key that the user has had."`
	Room   bus.RoomID                `query:"room" doc:"Only include this room."`
	Action schema.AuditActionPattern `query:"action" doc:"Only include this action. Give its exact name, or a prefix followed by a star, such as user.*."`
	Actor  schema.AuditActor         `query:"actor" doc:"Only include actions by this user. Use the word direct for changes made with the operator key (unibusctl --direct)."`
	Kind   bus.AuditKind             `query:"kind" doc:"Only include this kind of entry. The value denial also selects rejected logins, although their kind is connect."`
	Result schema.AuditResult        `query:"result" doc:"Only include entries with this result."`
	Access bool                      `query:"access" doc:"Only include entries that actually changed someone's access. These are kept for longer than other entries."`
	Since  time.Time                 `query:"since" doc:"Only include entries from this time on."`
	Until  time.Time                 `query:"until" doc:"Only include entries up to this time."`
	After  string                    `query:"after" doc:"The pagination cursor. To get the next page, pass the value of next from the previous response."`
	Limit  int                       `query:"limit" minimum:"1" maximum:"500" default:"100" doc:"The maximum number of items to return."`
	Newest bool                      `query:"newest" doc:"Start with the most recent page of entries, and page backwards in time."`

	Account bus.AppAccount `query:"app_account" doc:"Only include entries about this application account's streams, grants, login tokens and logins."`
}

func (q *auditQuery) target(c *caller) target { return c.accountTarget(q.Account) }

func (a *api) listAudit(ctx context.Context, c *caller, in *auditQuery) (auditAnswer, error) {
	read := c.admin.AccountAudit
	if c.isAdminOrAuditor() {
		read = c.admin.Audit
	}

	records, next, err := read(ctx, bus.AuditQuery{
		User: string(in.User), Actor: string(in.Actor), Action: string(in.Action), Kind: in.Kind,
		Result: string(in.Result), Room: in.Room, Account: in.Account,
		Access: in.Access, Since: in.Since, Until: in.Until, After: in.After, Limit: in.Limit, Newest: in.Newest,
	})
	return auditAnswer{records, next}, err
}

type roomAuditQuery struct {
	roomPath
	Since  time.Time `query:"since" doc:"Only include entries from this time on."`
	Until  time.Time `query:"until" doc:"Only include entries up to this time."`
	After  string    `query:"after" doc:"The pagination cursor. To get the next page, pass the value of next from the previous response."`
	Limit  int       `query:"limit" minimum:"1" maximum:"500" default:"100" doc:"The maximum number of items to return."`
	Newest bool      `query:"newest" doc:"Start with the most recent page of entries, and page backwards in time."`
}

// listRoomAudit returns a page of the audit log entries for successful changes to one room. It omits client addresses
// and denied requests, because owners manage the room but should not monitor its users.
func (a *api) listRoomAudit(ctx context.Context, c *caller, in *roomAuditQuery) (auditAnswer, error) {
	records, next, err := c.admin.Audit(ctx,
		bus.AuditQuery{
			Room: in.Room, Kind: bus.AuditOutcome, Result: "ok", Since: in.Since, Until: in.Until,
			After: in.After, Limit: in.Limit, Newest: in.Newest,
		})

	for i := range records {
		records[i].From = "" // the client's address
	}
	return auditAnswer{records, next}, err
}

type auditVerifyQuery struct {
	Signers schema.NKeyList `query:"signers" doc:"Additional public keys to accept as signers of the audit log, such as keys that the cluster used before a rotation. Separate them with commas."`
}

// verifyAudit checks the integrity of the whole audit log. Only one request at a time may read the whole log, so
// verifyAudit waits for its turn until ctx is canceled.
func (a *api) verifyAudit(ctx context.Context, c *caller, in *auditVerifyQuery) (auditReportAnswer, error) {
	select {
	case a.auditVerifySem <- struct{}{}:
		defer func() { <-a.auditVerifySem }()
	case <-ctx.Done():
		return auditReportAnswer{}, bus.E(bus.Unavailable, "this node is busy with another verification of the audit log")
	}

	// Anybody can sign a checkpoint with a key of their own. So accept only the key that this node's audit writer uses,
	// and those that the caller trusts.
	signers := a.audit.writer.Signers()
	if in.Signers != "" {
		signers = append(signers, strings.Split(string(in.Signers), ",")...)
	}
	report, err := c.admin.VerifyAudit(ctx, signers...)
	return auditReportAnswer{report}, err
}

type auditBlocksQuery struct {
	After uint64 `query:"after" doc:"Return the blocks after this sequence number."`
}

// auditOperations returns the routes for the audit log.
func auditOperations() []operation {
	return []operation{
		queryOperation(route.Spec{
			ID: "listAudit", Method: http.MethodGet, Path: "/v1/audit", Tag: "audit", Summary: "Read the audit log",
			Detail: "Available to admins and auditors. With `app_account`, that account's owners can read its changes and stream " +
				"deletions since they became owners, without network addresses and without the `user` and `actor` filters. " +
				"Within a page, the oldest entry comes first. Pass `access=true` " +
				"to list only the entries that changed someone's access, and keep it the same for every page. " + pagingNote,
			Response: auditAnswer{[]bus.AuditRecord{exampleRecord}, ""}, Errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, auditList, (*api).listAudit),
		queryOperation(route.Spec{
			ID: "exportAudit", Method: http.MethodGet, Path: "/v1/audit/blocks", Tag: "audit",
			Summary: "Export the audit log's raw blocks",
			Detail: "Requires the admin or auditor role. Returns about 1 MiB of the stored blocks (batches of entries) that " +
				"follow the sequence number `after`, oldest first. An empty list means that you have reached the end. " +
				"docs/design/audit.md describes the format of `data`.",
			Response: bus.AuditBlocks{Blocks: []bus.AuditBlock{{Seq: 4711, Subject: "unibus.audit.membership-n1", Data: []byte(`{"v":1,"instance":"membership-n1","n":1,"prev":"","at":"2026-11-25T12:00:01Z"}`)}}, First: 1, Last: 4711},
			Errors:   []int{http.StatusForbidden},
		}, auditList, func(_ *api, ctx context.Context, c *caller, in *auditBlocksQuery) (bus.AuditBlocks, error) {
			return audit.Blocks(ctx, c.admin.Conn, in.After)
		}),
		queryOperation(route.Spec{
			ID: "listRoomAudit", Method: http.MethodGet, Path: "/v1/rooms/{room}/audit", Tag: "audit",
			Summary: "Read the audit log entries for a room",
			Detail: "Available to the room's owners, admins and auditors. It lists the changes that were made to the room, " +
				"but not failed or denied attempts, or the network addresses that requests came from. Pagination works as in " +
				"`GET /v1/audit`. " + notFoundNote,
			Response: auditAnswer{[]bus.AuditRecord{exampleRecord}, ""}, Errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, roomAudit, (*api).listRoomAudit),
		queryOperation(route.Spec{
			ID: "verifyAudit", Method: http.MethodGet, Path: "/v1/audit/verify", Tag: "audit", Summary: "Check the audit log for tampering",
			Detail: "Requires the admin or auditor role. The responding node verifies the whole log. If you don't trust " +
				"that node, run `unibusctl audit verify --direct` instead, which reads the log from NATS and verifies it on " +
				"your own machine. " +
				"Add `--signer` with the key that you trust, because otherwise it accepts any signer.",
			Response: auditReportAnswer{exampleReport}, Errors: []int{http.StatusForbidden}, Timeout: protocol.AuditVerifyTimeout,
		}, auditVerify, (*api).verifyAudit),
	}
}
