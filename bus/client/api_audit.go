package client

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
	"unibus.internal/bus/wire/protocol"
)

// Audit returns one page of the audit log, oldest first. To get the following page, call it again with q.After set to
// next. On the last page, next is empty. Admins and auditors may call it, and the owners of q.Account.
func (c *Client) Audit(ctx context.Context, q bus.AuditQuery) (records []bus.AuditRecord, next string, err error) {
	out, err := getJSON[struct {
		Records []bus.AuditRecord
		Next    string
	}](ctx, c, pathOf("/v1/audit").withQuery("user", q.User, "room", q.Room, "action", q.Action, "actor", q.Actor,
		"kind", q.Kind, "result", q.Result, "since", q.Since, "until", q.Until,
		"after", q.After, "limit", q.Limit, "access", q.Access, "newest", q.Newest, "app_account", q.Account))
	return out.Records, out.Next, err
}

// RoomAudit returns one page of a room's audit log, for the owners of the room. Only the time range
// and the paging fields of q apply.
func (c *Client) RoomAudit(
	ctx context.Context, id bus.RoomID, q bus.AuditQuery,
) (records []bus.AuditRecord, next string, err error) {
	out, err := getJSON[struct {
		Records []bus.AuditRecord
		Next    string
	}](ctx, c, roomPath(id).join("/audit").withQuery("since", q.Since, "until", q.Until,
		"after", q.After, "limit", q.Limit, "newest", q.Newest))
	return out.Records, out.Next, err
}

// VerifyAudit asks one node to check the whole audit log for tampering, and returns its report. By default, the
// node trusts only the key with which it currently signs checkpoints. If you pass the expected signers, the report
// accepts those, and flags any other key. After that key has been replaced, pass both the old and the new one.
//
// A compromised node could falsify the report. To check the log without trusting a node, run "unibusctl --direct audit
// verify".
func (c *Client) VerifyAudit(ctx context.Context, trustedSigners ...string) (bus.AuditReport, error) {
	report, err := c.requestAuditReport(ctx, trustedSigners)

	// Nodes of earlier releases reject the list of signers.
	if len(trustedSigners) > 0 && bus.CodeOf(err) == bus.Invalid {
		report, err = c.requestAuditReport(ctx, nil)
		if err == nil && !report.OK {
			report.Notes = append(report.Notes, bus.AuditFinding{
				Problem: "this node doesn't accept your list of signers, and has trusted only its current key. " +
					"To trust former keys too, run: unibusctl --direct audit verify --signer OLD --signer NEW",
			})
		}
	}

	// The node always trusts its own key, which the caller may not.
	for _, signer := range report.Signers {
		if len(trustedSigners) > 0 && !slices.Contains(trustedSigners, signer) {
			report.OK = false
			report.UntrustedSigners = append(report.UntrustedSigners, signer)
			report.Findings = append(report.Findings,
				bus.AuditFinding{Problem: "checkpoints are signed by " + signer + ", which is not trusted"})
		}
	}
	return report, err
}

// requestAuditReport asks a node to verify the audit log, trusting extraSigners as well as its own key.
func (c *Client) requestAuditReport(ctx context.Context, extraSigners []string) (bus.AuditReport, error) {
	path := pathOf("/v1/audit/verify").withQuery("signers", strings.Join(extraSigners, ","))
	out, err := requestJSON[struct{ Report bus.AuditReport }](ctx, c, path, apiconn.Request{
		Method:     http.MethodGet,
		Idempotent: true, Timeout: protocol.AuditVerifyTimeout,
	}, nil)
	return out.Report, err
}

// AuditBlocks returns raw messages of the audit log after a sequence number, oldest first. An empty
// list marks the end. Only admins may call it.
func (c *Client) AuditBlocks(ctx context.Context, after uint64) (bus.AuditBlocks, error) {
	return getJSON[bus.AuditBlocks](ctx, c, pathOf("/v1/audit/blocks").withQuery("after", after))
}
