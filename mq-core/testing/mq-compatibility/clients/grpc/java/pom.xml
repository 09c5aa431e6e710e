<?xml version="1.0" encoding="UTF-8"?>
<!-- The official Java gRPC client, the newest and (-Poldest) the oldest in use.
     `make -C mq-core/testing/mq-compatibility/clients` builds both. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>checkback</groupId>
  <artifactId>grpc-java</artifactId>
  <version>1</version>
  <packaging>jar</packaging>

  <properties>
    <maven.compiler.release>17</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <rocketmq.version>5.2.2</rocketmq.version>
    <output>grpc-java</output>
    <left.out>none</left.out>
    <workspace.target>${project.basedir}/../../../../../../target</workspace.target>
  </properties>

  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-client-java</artifactId>
      <version>${rocketmq.version}</version>
    </dependency>
  </dependencies>

  <build>
    <directory>${workspace.target}/${output}</directory>
    <finalName>grpc-java</finalName>
    <plugins>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.13.0</version>
        <configuration>
          <compilerArgs>
            <arg>-Xlint:all,-deprecation,-processing</arg>
          </compilerArgs>
          <excludes>
            <exclude>${left.out}/LiteScenarios.java</exclude>
            <exclude>${left.out}/RecentScenarios.java</exclude>
          </excludes>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.6.1</version>
        <executions>
          <execution>
            <phase>prepare-package</phase>
            <goals>
              <goal>copy-dependencies</goal>
            </goals>
            <configuration>
              <includeScope>runtime</includeScope>
              <outputDirectory>${project.build.directory}/lib</outputDirectory>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <version>3.4.1</version>
        <configuration>
          <archive>
            <manifest>
              <mainClass>checkback.Main</mainClass>
              <addClasspath>true</addClasspath>
              <classpathPrefix>lib/</classpathPrefix>
            </manifest>
          </archive>
        </configuration>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <profile>
      <id>oldest</id>
      <properties>
        <rocketmq.version>5.0.5</rocketmq.version>
        <output>grpc-java-oldest</output>
        <left.out>checkback</left.out>
      </properties>
    </profile>
  </profiles>
</project>
