package accesscmd

import (
	"unibus.internal/bus"
)

func isMachineUser(u bus.UserInfo) bool { return u.Kind().IsMachine() }
