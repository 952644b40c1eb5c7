package bus

// RoomSettings holds what the owners of a room choose. It is derived from a room, and never stored.
type RoomSettings struct {
	Durable        bool
	Encrypted      bool
	Description    string
	Retention      Retention // with its defaults; zero if the room is not durable
	GrantTo        RoomID
	RestrictQueues bool
}

// RoomSetting names one field of RoomSettings, as JSON and access files do.
type RoomSetting string

// The settings of a room.
const (
	SettingDurable        RoomSetting = "durable"
	SettingEncrypted      RoomSetting = "encrypted"
	SettingDescription    RoomSetting = "description"
	SettingRetention      RoomSetting = "retention"
	SettingGrantTo        RoomSetting = "grant_to"
	SettingRestrictQueues RoomSetting = "restrict_queues"
)

// RoomDifference is a setting in which two rooms differ.
type RoomDifference struct {
	Setting RoomSetting
	IsWider bool // with the first room's value, somebody may do or read more than with the second room's
}

// Settings returns the room's settings.
func (r Room) Settings() RoomSettings {
	s := RoomSettings{
		Durable: r.Durable, Encrypted: r.Encrypted, Description: r.Description, GrantTo: r.GrantTo, RestrictQueues: r.RestrictQueues,
	}
	if r.Durable {
		s.Retention = r.Retention.WithDefaults()
	}
	return s
}

// Settings returns the room's settings.
func (r RoomInfo) Settings() RoomSettings {
	room := Room{Durable: r.Durable, Encrypted: r.Encrypted, Description: r.Description, GrantTo: r.GrantTo, RestrictQueues: r.RestrictQueues}
	if r.Retention != nil {
		room.Retention = *r.Retention
	}
	return room.Settings()
}

// Settings returns the settings of a room that is created with these options.
func (o RoomOptions) Settings() RoomSettings {
	return Room{
		Durable: o.Durable, Encrypted: o.Encrypted, Description: o.Description, Retention: o.Retention, RestrictQueues: !o.OpenQueues,
	}.Settings()
}

// Compare returns the settings in which s differs from other, and for each whether the value in s gives wider access. A
// caller must not ignore a setting that it does not know.
func (s RoomSettings) Compare(other RoomSettings) (differences []RoomDifference) {
	add := func(setting RoomSetting, differs, isWider bool) {
		if differs {
			differences = append(differences, RoomDifference{setting, isWider})
		}
	}

	add(SettingDurable, s.Durable != other.Durable, false /* isWider */)
	add(SettingEncrypted, s.Encrypted != other.Encrypted, !s.Encrypted)
	add(SettingRetention, s.Retention != other.Retention, false /* isWider */)
	add(SettingRestrictQueues, s.RestrictQueues != other.RestrictQueues, !s.RestrictQueues)
	add(SettingGrantTo, s.GrantTo != other.GrantTo, s.GrantTo != "") // GrantTo names a room whose members' access requests are approved automatically
	add(SettingDescription, s.Description != other.Description, false /* isWider */)
	return differences
}
