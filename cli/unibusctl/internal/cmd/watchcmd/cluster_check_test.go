package watchcmd

import (
	"testing"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

func TestDeepCheckShowsMoreUsefulResult(t *testing.T) {
	for _, tc := range []struct {
		name         string
		verdict      nodes.Verdict
		health, deep diag.Severity
		wantDeep     bool
	}{
		{"all is well", nodes.Verdict{State: nodes.Healthy}, diag.OK, diag.OK, true},
		{"only the nodes warn", nodes.Verdict{State: nodes.HasWarnings}, diag.Warning, diag.OK, false},
		{"both warn", nodes.Verdict{State: nodes.HasWarnings}, diag.Warning, diag.Warning, true},
		{"the comparison is worse", nodes.Verdict{State: nodes.HasWarnings}, diag.Warning, diag.Critical, true},
		{"both are critical", nodes.Verdict{State: nodes.StreamsFail}, diag.Critical, diag.Critical, false},
		{"the comparison is unknown", nodes.Verdict{State: nodes.StreamsFail}, diag.Critical, diag.Unknown, false},
	} {
		if got := isDeepResultPreferred(tc.verdict, int(tc.health), int(tc.deep)); got != tc.wantDeep {
			t.Errorf("%s: prefers the comparison's result: %v, want %v", tc.name, got, tc.wantDeep)
		}
	}
}
