package client

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A node of an earlier release rejects the list of signers. VerifyAudit still returns its report, and explains why that
// may be wrong.
func TestVerifyAuditWithAnOlderNode(t *testing.T) {
	node := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery != "" {
			writeProblem(w, http.StatusBadRequest, bus.Invalid, "the query has an unknown parameter", "")
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"report":{"ok":false,"signers":["NEW"],"findings":[{"problem":"OLD is not trusted"}]}}`)
	})
	c := node.client(t, newIdentity(t))
	defer c.Close()

	report, err := c.VerifyAudit(t.Context(), "OLD", "NEW")
	if err != nil || report.OK || len(report.Notes) != 1 || !strings.Contains(report.Notes[0].Problem, "--direct") {
		t.Errorf("got %+v and %v", report, err)
	}
}
