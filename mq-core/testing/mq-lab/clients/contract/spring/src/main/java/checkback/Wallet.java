package checkback;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;

/** A row whose UPDATE waits for JPA's next flush. */
@Entity
public class Wallet {
    @Id
    int id;
    int amount;
}
