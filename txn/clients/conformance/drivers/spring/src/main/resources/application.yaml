spring:
  datasource.hikari:
    maximum-pool-size: 32
    minimum-idle: 0
  data.jpa.repositories.enabled: false
  aop.auto: false
  flyway.enabled: false
  autoconfigure.exclude: ${frameworks.mybatis},${frameworks.jooq}
# A variant starts only its own framework. Boot 4 and 3.5 have different names for the auto-configurations.
frameworks:
  jpa: >-
    org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration,
    org.springframework.boot.autoconfigure.orm.jpa.HibernateJpaAutoConfiguration
  jooq: >-
    org.springframework.boot.jooq.autoconfigure.JooqAutoConfiguration,
    org.springframework.boot.autoconfigure.jooq.JooqAutoConfiguration
  mybatis: org.mybatis.spring.boot.autoconfigure.MybatisAutoConfiguration
---
spring:
  config.activate.on-profile: jdbc
  autoconfigure.exclude: ${frameworks.jpa},${frameworks.mybatis},${frameworks.jooq}
---
spring:
  config.activate.on-profile: mybatis
  autoconfigure.exclude: ${frameworks.jpa},${frameworks.jooq}
---
spring:
  config.activate.on-profile: jooq
  autoconfigure.exclude: ${frameworks.jpa},${frameworks.mybatis}
---
spring.config.activate.on-profile: batch
mybatis.executor-type: batch
