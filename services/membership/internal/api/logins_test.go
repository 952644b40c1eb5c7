package api

import (
	"slices"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/record"
)

// Pages have every entry once, and split no user.
func TestPageByUser(t *testing.T) {
	var keys []bus.UserKey
	for range 400 {
		keys = append(keys, record.RandomPublicKey())
	}
	slices.SortFunc(keys, func(a, b bus.UserKey) int { return slices.Compare(a[:], b[:]) })
	var all, got []string
	for _, k := range keys {
		all = append(all, k.NKey(), k.NKey(), k.NKey())
	}
	pages := 0
	for after := ""; pages == 0 || after != ""; pages++ {
		page, next, err := pageByUser(slices.Clone(all), apibody.PublicKey(after), func(nkey string) string { return nkey })
		if err != nil {
			t.Fatal(err)
		}
		got, after = append(got, page...), next
	}
	if pages != 3 || !slices.Equal(got, all) {
		t.Errorf("%d pages with %d of %d entries", pages, len(got), len(all))
	}
}
