<?xml version="1.0" encoding="UTF-8"?>
<!-- Builds the service with make's copy of the starter, and installs neither. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>checkback</groupId>
  <artifactId>bench-spring-reactor</artifactId>
  <version>1</version>
  <packaging>pom</packaging>

  <modules>
    <module>../../../../../target/spring-starter</module>
    <module>pom.xml</module>
  </modules>
</project>
