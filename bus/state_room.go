package bus

// checkState returns Invalid if the retention of a state room has a limit that would delete the value of a quiet topic.
func (r Retention) checkState() error {
	if r.State && (r.MaxAgeSeconds != 0 || r.MaxMessages != 0 || r.WithDefaults().MinAgeSeconds != DefaultMinAge) {
		return E(Invalid, "a state room keeps the newest message of every topic, however old: it has no limits of age or count")
	}
	return nil
}

// withRetention returns the room with another retention. A state room stays one even if next does not say so, because
// clients of earlier releases do not know that field.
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
