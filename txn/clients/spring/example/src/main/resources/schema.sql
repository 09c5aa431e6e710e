CREATE TABLE IF NOT EXISTS loyalty_points (
    order_id VARCHAR(100) NOT NULL PRIMARY KEY,
    user_id  VARCHAR(100) NOT NULL,
    points   BIGINT       NOT NULL
);
