package appwatch

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// A stream that comes or goes makes no peak in the rate of its account.
func TestAccountHistoryCountsNewMessages(t *testing.T) {
	history := &samples{}
	for minute, lastSeqs := range []map[string]uint64{{"A": 1000}, {"A": 1010, "B": 5000}, {"B": 5003}, {"B": 1}} {
		f := &mergedStats{}
		for name, last := range lastSeqs {
			f.streams = append(f.streams, &bus.AppStreamInfo{Account: "shop", Name: name, LastSeq: last, Messages: 1})
		}
		history = history.withSample(f, time.Unix(int64(60*minute), 0))
		got := history.accounts["shop"][minute]
		if want := []uint64{0, 10, 13, 13}[minute]; got.LastSeq != want || got.Messages != uint64(len(lastSeqs)) {
			t.Errorf("minute %d: %+v, want %d new messages", minute, got, want)
		}
	}
}
