package backup

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
)

func TestOrderOfAccounts(t *testing.T) {
	for want, precedences := range map[string][]precedence{
		"[a b c]": nil,
		"[c b a]": {{"b", "a"}, {"c", "b"}},
		"[b a c]": {{"b", "a"}, {"a", "b"}},
	} {
		if got := fmt.Sprint(orderAccounts([]bus.AppAccount{"a", "b", "c"}, precedences)); got != want {
			t.Errorf("%v: %s, want %s", precedences, got, want)
		}
	}
}

func TestOnlyTheSharedConsumerGetsItsEarlyPosition(t *testing.T) {
	consumer := func(name string, created int64, position uint64) jsapi.ConsumerInfo {
		c := jsapi.ConsumerInfo{Name: name, Created: time.Unix(created, 0)}
		c.AckFloor.Stream = position
		return c
	}
	orders := bus.AppStream{Account: "shop", Name: "ORDERS"}
	early := []earlyConsumer{{bus.AppShare{From: "shop", Stream: "ORDERS"}, consumer("mirror", 1, 5)}}
	for name, c := range map[string]struct {
		of   bus.AppStream
		now  jsapi.ConsumerInfo
		want uint64
	}{
		"the shared one":  {orders, consumer("mirror", 1, 9), 5},
		"made again":      {orders, consumer("mirror", 2, 9), 9},
		"another name":    {orders, consumer("billing", 1, 9), 9},
		"another stream":  {bus.AppStream{Account: "shop", Name: "JOBS"}, consumer("mirror", 1, 9), 9},
		"another account": {bus.AppStream{Account: "ci", Name: "ORDERS"}, consumer("mirror", 1, 9), 9},
	} {
		got := withEarlyPositions(streamio.Listing{Consumers: []jsapi.ConsumerInfo{c.now}}, c.of, early)
		if position := got.Consumers[0].AckFloor.Stream; position != c.want {
			t.Errorf("%s: the position is %d, want %d", name, position, c.want)
		}
	}
}
