package bus

// checkState returns an Invalid error if r sets an age or count limit for a state room, which keeps the newest message of
// each topic. Such a limit would delete the value of a rarely updated topic.
func (r Retention) checkState() error {
	if r.State && r.hasAgeOrCountLimit() {
		return E(Invalid, "a state room keeps the newest message of every topic, however old: it has no limits of age or count")
	}
	return nil
}

// withRetention returns a copy of the room with its retention set to next. It rejects changes that could delete
// protected data in a state room (which keeps the newest message of each topic) or a job room (which keeps unfinished
// jobs).
func (r Room) withRetention(next Retention) (Room, error) {
	if next.State && !r.Retention.State {
		return r, E(Conflict, "room %s cannot become a state room: that would delete its history", r.ID).
			WithHint("unibusctl room create NEW --state")
	}

	// Keep these flags even if next omits them, because a client may send only the limits.
	next.State = r.Retention.State
	next.Jobs = next.Jobs || r.Retention.Jobs
	if err := next.Validate(); err != nil {
		return r, err
	}

	switch shrinks := next.WithDefaults().MaxBytes < r.Retention.WithDefaults().MaxBytes; {
	case shrinks && next.State:
		return r, E(Conflict, "state room %s cannot shrink: a lower size limit could delete the current values of rarely updated topics",
			r.ID)
	case shrinks && next.Jobs:
		return r, E(Conflict, "job room %s cannot shrink: that could delete unfinished jobs", r.ID)
	case next.Jobs && r.Encrypted:
		return r, errEncryptedJobRoom
	}

	r.Retention = next
	return r, nil
}
