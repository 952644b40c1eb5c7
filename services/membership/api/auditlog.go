package api

import (
	"context"
	"net/http"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/audit"
)

type auditAnswer struct {
	Records []bus.AuditRecord `json:"records"`
	Next    string            `json:"next"`
}

type auditReportAnswer struct {
	Report bus.AuditReport `json:"report"`
}

type auditQuery struct {
	User   userName           `query:"user" doc:"the affected user; a handle includes all keys that the user has had"`
	Room   bus.RoomID         `query:"room"`
	Action auditActionPattern `query:"action" doc:"the exact name, or a prefix with a star, such as user.*"`
	Actor  auditActor         `query:"actor" doc:"who made the request: a user, or direct"`
	Kind   bus.AuditKind      `query:"kind" doc:"denial also selects the refused logins, whose kind is connect"`
	Result auditResult        `query:"result"`
	Access bool               `query:"access" doc:"only changes of access that had an effect; they are stored for longer"`
	Since  time.Time          `query:"since"`
	Until  time.Time          `query:"until"`
	After  string             `query:"after" doc:"the value of next in the previous page"`
	Limit  int                `query:"limit" minimum:"1" maximum:"500" default:"100"`
	Newest bool               `query:"newest" doc:"the newest entries, and then those before them"`

	Account bus.AppAccount `query:"app_account" doc:"only entries about its streams, grants, login tokens and logins"`
}

func (a *api) listAudit(ctx context.Context, c *caller, in *auditQuery) (auditAnswer, error) {
	records, next, err := c.admin.Audit(ctx, bus.AuditQuery{
		User: string(in.User), Actor: string(in.Actor), Action: string(in.Action), Kind: in.Kind,
		Result: string(in.Result), Room: in.Room, Account: in.Account,
		Access: in.Access, Since: in.Since, Until: in.Until, After: in.After, Limit: in.Limit, Newest: in.Newest,
	})
	return auditAnswer{records, next}, err
}

type roomAuditQuery struct {
	roomPath
	Since  time.Time `query:"since"`
	Until  time.Time `query:"until"`
	After  string    `query:"after" doc:"the value of next in the previous page"`
	Limit  int       `query:"limit" minimum:"1" maximum:"500" default:"100"`
	Newest bool      `query:"newest" doc:"the newest entries, and then those before them"`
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
	Signers nkeyList `query:"signers" doc:"public keys to trust besides the node's current one, such as those that it has replaced"`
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
	After uint64 `query:"after" doc:"the sequence of the last known message"`
}

// auditOperations returns the routes for the audit log.
func auditOperations() []operation {
	return []operation{
		queryOperation(operationSpec{
			id: "listAudit", method: http.MethodGet, path: "/v1/audit", tag: "audit", summary: "Read the audit log",
			detail:   "Admins and auditors only. The oldest entry of a page comes first. For the next page, send next as after. On the last page next is empty. A cursor from a list with access=true is valid only for such a list.",
			response: auditAnswer{[]bus.AuditRecord{exampleRecord}, ""}, errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, auditList, (*api).listAudit),
		queryOperation(operationSpec{
			id: "exportAudit", method: http.MethodGet, path: "/v1/audit/blocks", tag: "audit",
			summary:  "Read the audit log as it is stored",
			detail:   "Admins and auditors only. The messages after a sequence, the oldest first, in about 1 MiB; an empty list marks the end. docs/design/audit.md describes data.",
			response: bus.AuditBlocks{Blocks: []bus.AuditBlock{{Seq: 4711, Subject: "unibus.audit.membership-n1", Data: []byte(`{"v":1,"instance":"membership-n1","n":1,"prev":"","at":"2026-11-25T12:00:01Z"}`)}}, First: 1, Last: 4711},
			errors:   []int{http.StatusForbidden},
		}, auditList, func(_ *api, ctx context.Context, c *caller, in *auditBlocksQuery) (bus.AuditBlocks, error) {
			return audit.Blocks(ctx, c.admin.Conn, in.After)
		}),
		queryOperation(operationSpec{
			id: "listRoomAudit", method: http.MethodGet, path: "/v1/rooms/{room}/audit", tag: "audit",
			summary:  "Read what was changed in a room",
			detail:   "Owners of the room, admins and auditors. It has the changes that were made, without the addresses of those who made them. Pages are those of /v1/audit. A non-member gets 404, as for an unknown room.",
			response: auditAnswer{[]bus.AuditRecord{exampleRecord}, ""}, errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, roomAudit, (*api).listRoomAudit),
		queryOperation(operationSpec{
			id: "verifyAudit", method: http.MethodGet, path: "/v1/audit/verify", tag: "audit", summary: "Verify the whole audit log",
			detail:   "Admins and auditors only. If you do not trust the service, run unibusctl audit verify --direct.",
			response: auditReportAnswer{exampleReport}, errors: []int{http.StatusForbidden}, timeout: bus.AuditVerifyTimeout,
		}, auditVerify, (*api).verifyAudit),
	}
}
