package bus

import "testing"

// No name of an application account leads to an account of unibus, and no account of unibus passes for an application account.
func TestAppAccountNames(t *testing.T) {
	for _, name := range []string{"", "SYS", "Shop", "a.b", "a b", "../x", "*", `a"`, "1a"} {
		if _, err := ParseAppAccount(name); CodeOf(err) != Invalid {
			t.Errorf("ParseAppAccount(%q): %v", name, err)
		}
	}
	for _, account := range []string{"SYS", "CTRL", "AUTH", "BUS", "WAIT", "$G", "shop", "APP_", "APP_SYS", "app_shop"} {
		if name, ok := AppAccountOf(account); ok {
			t.Errorf("%s is the application account %q", account, name)
		}
	}
	shop, err := ParseAppAccount("shop-2")
	if err != nil || shop.NATSAccount() != "APP_shop-2" {
		t.Fatalf("%q, %v", shop.NATSAccount(), err)
	}
	if name, ok := AppAccountOf("APP_shop-2"); !ok || name != shop {
		t.Errorf("APP_shop-2 is %q, %t", name, ok)
	}
}
