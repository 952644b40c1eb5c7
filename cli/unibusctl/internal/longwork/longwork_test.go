package longwork

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestWorkLastsWhileItAdvances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := WithLimit(t.Context(), time.Minute)
		defer cancel()
		for range 1000 {
			<-time.After(59 * time.Second)
			Advance(ctx)
		}
		done := Allow(ctx, time.Hour)
		Advance(ctx) // another step does not shorten the allowance
		<-time.After(time.Hour)
		done()
		stoppedAt := time.Now()
		<-ctx.Done()
		if waited := time.Since(stoppedAt); waited != time.Minute || !HasStalled(ctx) {
			t.Errorf("it ends %s after its last progress, stalled: %t", waited, HasStalled(ctx))
		}
	})
}

func TestInterruptIsNoStall(t *testing.T) {
	ctx, cancel := WithLimit(t.Context(), time.Hour)
	if cancel(); HasStalled(ctx) {
		t.Error("it has stalled")
	}
}

func TestCounterLogsFromTimeToTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lines []string
		ctx := WithLog(t.Context(), func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) })
		sent := Counter{What: "sent", Total: 15 << 20}
		for range 25 {
			<-time.After(time.Second)
			sent.Add(ctx, 1<<20)
		}
		if got := fmt.Sprintf("%q", lines); got != `["sent 10.0 MiB of 15.0 MiB" "sent 20.0 MiB"]` {
			t.Error(got)
		}
	})
}
