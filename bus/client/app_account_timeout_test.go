package client

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

func TestFlusherTimeoutReplacesTheWriteLimit(t *testing.T) {
	for timeout, wantLimit := range map[time.Duration]bool{time.Minute: true, 30 * time.Second: false, 0: false} {
		o := nats.GetDefaultOptions()
		o.FlusherTimeout = timeout
		if err := limitBlockedWrites(&o); err != nil || (o.CustomDialer != nil) != wantLimit {
			t.Errorf("FlusherTimeout(%s): got dialer %v, error %v", timeout, o.CustomDialer, err)
		}
	}
}
