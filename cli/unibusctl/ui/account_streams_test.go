package ui

import (
	"context"
	"fmt"
	"reflect"
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestStreamHistory(t *testing.T) {
	var h streamHistory
	measure := func(after time.Duration, orders, audit uint64) []bus.AppStreamInfo {
		at := consoleNow.Add(after)
		streams := []bus.AppStreamInfo{
			{Name: "ORDERS", LastSeq: orders, MaxPending: orders, MeasuredAt: at},
			{Name: "AUDIT", LastSeq: audit, MaxPending: 5, MeasuredAt: at.Add(-3 * time.Second)},
		}
		h.record(streams, at)
		return streams
	}
	measure(0, 1000, 0)
	measure(0, 1000, 0) // the same reading
	measure(10*time.Second, 1050, 10)
	streams := measure(20*time.Second, 1040, 30) // from a replica that is behind
	var rates []float64
	for _, point := range h.ofAccount(streams) {
		rates = append(rates, point.Rate)
	}
	if want := []float64{0, 6, 2}; !reflect.DeepEqual(rates, want) {
		t.Errorf("rates: %v, want %v", rates, want)
	}
	streams[0].CreatedAt = consoleNow
	if got := h.ofStream(streams[0]); len(got) != 0 {
		t.Errorf("a new stream has the past of its name: %+v", got)
	}
	if h.record(nil, consoleNow.Add(time.Hour)); len(h.series) != 0 {
		t.Errorf("%d series are kept", len(h.series))
	}
}

func TestSearchFindsConsumersBeyondFirstResponse(t *testing.T) {
	read := func(_ context.Context, q bus.AppFiguresQuery) (bus.AppConsumerList, error) {
		list := bus.AppConsumerList{Total: 10_000}
		for n := q.Offset; n < min(list.Total, q.Offset+q.Limit); n++ {
			list.Consumers = append(list.Consumers, bus.AppConsumerInfo{Stream: "ORDERS", Name: fmt.Sprint("Device-", n)})
		}
		return list, nil
	}
	for text, want := range map[string][2]int{"device-999": {11, 11}, "device-99": {111, 11}, "orders": {0, 0}} {
		page, err := searchConsumers(t.Context(), read, bus.AppFiguresQuery{Stream: "ORDERS", Offset: 500, Limit: consumersPerPage}, text)
		if got := [2]int{page.Total, len(page.Consumers)}; err != nil || got != want {
			t.Errorf("%s: %v, want %v: %v", text, got, want, err)
		}
	}
}

// The overview says that something was not checked, and never that all is well.
func TestOverviewNamesWhatIsNotKnownOfAccounts(t *testing.T) {
	accounts := []accountRow{{AppAccountInfo: bus.AppAccountInfo{Name: "shop", Declared: true}}}
	for name, found := range map[string]*bus.Attention{
		"an earlier release": nil,
		"a silent node":      {AppCoverage: bus.AppCoverage{Missing: []string{"n2"}}},
		"too many consumers": {AppCoverage: bus.AppCoverage{Incomplete: []bus.AppAccount{"shop"}}},
	} {
		if got := accountAttention(accounts, found); len(got.Unknown) != 1 {
			t.Errorf("%s: %+v", name, got)
		}
	}
	if got := accountAttention(accounts, &bus.Attention{}); len(got.Unknown) != 0 {
		t.Errorf("with all figures: %+v", got)
	}
}
