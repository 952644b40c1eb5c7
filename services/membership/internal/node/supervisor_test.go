package node

import (
	"testing"

	"unibus.internal/services/membership/internal/guard/catchup"
)

func TestOnlyTheStartCommandMayWaitForACatchUpRun(t *testing.T) {
	if got := timeoutOf("start"); got <= catchup.MaxDuration {
		t.Errorf("a start is limited to %s, but its catch-up run may take %s", got, catchup.MaxDuration)
	}
	if got := timeoutOf("stop"); got != commandTimeout {
		t.Errorf("a stop is limited to %s, want %s", got, commandTimeout)
	}
}
