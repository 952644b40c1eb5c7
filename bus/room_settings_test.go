package bus

import (
	"reflect"
	"slices"
	"testing"
)

// setField gives a field of a struct another value than zero.
func setField(t *testing.T, field reflect.Value) {
	t.Helper()
	switch field.Kind() {
	case reflect.Bool:
		field.SetBool(true)
	case reflect.String:
		field.SetString("other")
	case reflect.Int64:
		field.SetInt(7)
	case reflect.Pointer:
		field.Set(reflect.New(field.Type().Elem()))
		setField(t, field.Elem())
	case reflect.Struct:
		setField(t, field.Field(0))
	default:
		t.Fatalf("no value for a %s", field.Type())
	}
}

// Whatever can be chosen for a room, at its creation or later, is a setting that every description of a room has and that
// Compare notices.
func TestEveryRoomSettingIsCompared(t *testing.T) {
	notSettings := []string{"Begun", "Revision"}
	for _, choices := range []reflect.Type{reflect.TypeFor[RoomOptions](), reflect.TypeFor[RoomPatch]()} {
		for _, choice := range reflect.VisibleFields(choices) {
			if slices.Contains(notSettings, choice.Name) {
				continue
			}
			isDurable := choice.Name == "Retention"
			for _, room := range []interface{ Settings() RoomSettings }{
				&Room{Durable: isDurable}, &RoomInfo{Durable: isDurable}, &RoomOptions{Durable: isDurable},
			} {
				field := reflect.ValueOf(room).Elem().FieldByName(choice.Name)
				_, isOptions := room.(*RoomOptions)
				if isOptions && !field.IsValid() { // it can only be set later
					continue
				}
				if !isOptions && choice.Name == "OpenQueues" { // a room stores the opposite
					field = reflect.ValueOf(room).Elem().FieldByName("RestrictQueues")
				}
				before := room.Settings()
				setField(t, field)
				if len(room.Settings().Compare(before)) == 0 {
					t.Errorf("a change of %s in %T is not noticed", choice.Name, room)
				}
			}
		}
	}
}

func TestWiderRoomSettings(t *testing.T) {
	for _, c := range []struct {
		room, other RoomSettings
		want        RoomDifference
	}{
		{RoomSettings{}, RoomSettings{RestrictQueues: true}, RoomDifference{SettingRestrictQueues, true}},
		{RoomSettings{RestrictQueues: true}, RoomSettings{}, RoomDifference{SettingRestrictQueues, false}},
		{RoomSettings{GrantTo: "a"}, RoomSettings{GrantTo: "b"}, RoomDifference{SettingGrantTo, true}},
		{RoomSettings{}, RoomSettings{GrantTo: "b"}, RoomDifference{SettingGrantTo, false}},
		{RoomSettings{}, RoomSettings{Encrypted: true}, RoomDifference{SettingEncrypted, true}},
		{RoomSettings{Description: "a"}, RoomSettings{}, RoomDifference{SettingDescription, false}},
	} {
		if got := c.room.Compare(c.other); !slices.Equal(got, []RoomDifference{c.want}) {
			t.Errorf("%+v against %+v: %v, want %v", c.room, c.other, got, c.want)
		}
	}
}
