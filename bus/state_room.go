package bus

// checkState returns an Invalid error if r sets an age or count limit for a state room, which keeps the newest message of
// each topic. Such a limit would delete the value of a rarely updated topic.
func (r Retention) checkState() error {
	if r.State && (r.MaxAgeSeconds != 0 || r.MaxMessages != 0 || r.WithDefaults().MinAgeSeconds != DefaultMinAge) {
		return E(Invalid, "a state room keeps the newest message of every topic, however old: it has no limits of age or count")
	}
	return nil
}

// withRetention returns a copy of the room with its retention set to next. It keeps Retention.State set even if next omits
// it, because clients of earlier releases do not know that field.
func (r Room) withRetention(next Retention) (Room, error) {
	if next.State && !r.Retention.State {
		return r, E(Conflict, "room %s cannot become a state room: that would delete its history", r.ID).
			WithHint("unibusctl room create NEW --state")
	}
	next.State = r.Retention.State
	if err := next.Validate(); err != nil {
		return r, err
	}
	if next.State && next.WithDefaults().MaxBytes < r.Retention.WithDefaults().MaxBytes {
		return r, E(Conflict, "state room %s cannot shrink: that could delete the values of quiet topics", r.ID)
	}
	r.Retention = next
	return r, nil
}
