package fault

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/test/team"
)

// ReserveFourGiB creates a room that reserves 4 of the 9 GiB for rooms and files, unless it exists.
func ReserveFourGiB(w *team.World) {
	if _, _, exists := w.View.State().Room("ballast"); !exists {
		w.AddRoom("ballast", w.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 4 << 30}})
	}
}

// StoreGrowingUsage stores a usage history for the last ten days, in which the space reserved by rooms grows by 200 MiB
// a day towards the current 4 GiB.
func StoreGrowingUsage(t *testing.T, w *team.World) {
	t.Helper()
	ReserveFourGiB(w)
	for day := range int64(10) {
		u := change.Usage{At: time.Now().AddDate(0, 0, -int(day)-1), Used: map[string]int64{"rooms": 4<<30 - day*200<<20}}
		if err := change.SaveUsage(t.Context(), w.Store, u); err != nil {
			t.Fatal(err)
		}
	}
}
