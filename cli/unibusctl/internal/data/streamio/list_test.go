package streamio

import (
	"slices"
	"testing"

	"unibus.internal/internal/natsd/jsapi"
)

// When lists are combined, only an item that no list has had counts as missing.
func TestListsAddUp(t *testing.T) {
	info := func(name string) jsapi.StreamInfo { return jsapi.StreamInfo{Config: jsapi.StreamConfig{Name: name}} }
	first := Listing{Streams: []jsapi.StreamInfo{info("SCALED"), info("DELETED")}, Missing: []string{"ELECTED", "DOWN"}}
	all := Listing{Streams: []jsapi.StreamInfo{info("ELECTED")}, Missing: []string{"SCALED", "NEW", "DOWN"}}.fillFrom(first)
	if len(all.Streams) != 2 || all.Streams[1].Config.Name != "SCALED" || !slices.Equal(all.Missing, []string{"DOWN"}) {
		t.Errorf("%+v", all)
	}
}
