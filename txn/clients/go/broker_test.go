// Tests of the credentials that a broker's settings take from the environment.

package checkback

import "testing"

func TestCredentialsOmitTheLineBreakAndTheMarkOfTheirFile(t *testing.T) {
	t.Setenv("MQ_ACCESS_KEY", "shop\n")
	t.Setenv("MQ_SECRET_KEY", "\ufeff secret \r\n")
	var broker Broker
	if err := broker.applyDefaults(); err != nil {
		t.Fatal(err)
	}
	if broker.AccessKey != "shop" || broker.SecretKey != " secret " {
		t.Errorf("got %q and %q", broker.AccessKey, string(broker.SecretKey))
	}
}
