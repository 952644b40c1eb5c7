package webhook

import (
	"testing"

	"go.uber.org/goleak"
)

// No goroutine of this package may outlive its test.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
