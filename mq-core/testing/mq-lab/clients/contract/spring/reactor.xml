<?xml version="1.0" encoding="UTF-8"?>
<!-- Builds the driver and the example against the starter of this checkout, without installing it. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>checkback</groupId>
  <artifactId>contract-spring-reactor</artifactId>
  <version>1</version>
  <packaging>pom</packaging>

  <modules>
    <module>../../../../../../txn/clients/spring</module>
    <module>../../../../../../txn/clients/spring/example</module>
    <module>pom.xml</module>
  </modules>
</project>
